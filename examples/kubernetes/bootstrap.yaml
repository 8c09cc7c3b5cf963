# A CA for the cluster and a certificate for each node, issued and renewed by cert-manager. Nodes
# load renewed files without a restart. Node N runs in the pod kv-(N - 1). Each additional pod needs
# a certificate here and an entry in the `tls` volume in kv.yaml.
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  name: kv-root
spec:
  selfSigned: {}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: kv-ca
spec:
  isCA: true
  commonName: kv.example CA
  secretName: kv-ca
  duration: 87600h
  privateKey:
    algorithm: ECDSA
    size: 256
  issuerRef:
    name: kv-root
---
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  name: kv-ca
spec:
  ca:
    secretName: kv-ca
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: kv-node-1
spec:
  secretName: kv-node-1
  # The node's identity: the cluster name and the node ID.
  uris: ["spiffe://kv.example/node/1"]
  usages: [digital signature, server auth, client auth]
  duration: 2160h
  renewBefore: 720h
  privateKey:
    algorithm: ECDSA
    size: 256
    rotationPolicy: Always
  issuerRef:
    name: kv-ca
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: kv-node-2
spec:
  secretName: kv-node-2
  uris: ["spiffe://kv.example/node/2"]
  usages: [digital signature, server auth, client auth]
  duration: 2160h
  renewBefore: 720h
  privateKey:
    algorithm: ECDSA
    size: 256
    rotationPolicy: Always
  issuerRef:
    name: kv-ca
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: kv-node-3
spec:
  secretName: kv-node-3
  uris: ["spiffe://kv.example/node/3"]
  usages: [digital signature, server auth, client auth]
  duration: 2160h
  renewBefore: 720h
  privateKey:
    algorithm: ECDSA
    size: 256
    rotationPolicy: Always
  issuerRef:
    name: kv-ca
