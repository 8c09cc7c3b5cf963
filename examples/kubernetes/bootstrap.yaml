# The CA, and the node ID and certificate of each of the first three pods. cert-manager renews the
# certificates, and nodes load them without a restart.
#
# Create these objects once. `join-pod` changes them later, and applying this file again would undo
# its changes.
apiVersion: v1
kind: ConfigMap
metadata:
  name: notes-members
data:
  notes-0: "1"
  notes-1: "2"
  notes-2: "3"
---
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  name: notes-root
spec:
  selfSigned: {}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: notes-ca
spec:
  isCA: true
  commonName: notes.example CA
  secretName: notes-ca
  duration: 87600h
  privateKey:
    algorithm: ECDSA
    size: 256
  issuerRef:
    name: notes-root
---
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  name: notes-ca
spec:
  ca:
    secretName: notes-ca
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: notes-0
spec:
  secretName: notes-0
  # The node's identity: the cluster name and the node ID.
  uris: ["spiffe://notes.example/node/1"]
  usages: [digital signature, server auth, client auth]
  duration: 2160h
  renewBefore: 720h
  privateKey:
    algorithm: ECDSA
    size: 256
    rotationPolicy: Always
  issuerRef:
    name: notes-ca
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: notes-1
spec:
  secretName: notes-1
  uris: ["spiffe://notes.example/node/2"]
  usages: [digital signature, server auth, client auth]
  duration: 2160h
  renewBefore: 720h
  privateKey:
    algorithm: ECDSA
    size: 256
    rotationPolicy: Always
  issuerRef:
    name: notes-ca
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: notes-2
spec:
  secretName: notes-2
  uris: ["spiffe://notes.example/node/3"]
  usages: [digital signature, server auth, client auth]
  duration: 2160h
  renewBefore: 720h
  privateKey:
    algorithm: ECDSA
    size: 256
    rotationPolicy: Always
  issuerRef:
    name: notes-ca
