# Generated from chart/templates/bootstrap.yaml by ./generate.
---
# The node ID of each pod. `operate` changes this map and the pods' certificates, so create the objects
# in this file only once. Applying them again would undo those changes.
apiVersion: v1
kind: ConfigMap
metadata:
  name: notes-members
  labels: { app: notes }
data:
  notes-0: "1"
  notes-1: "2"
  notes-2: "3"
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: notes-ca
  labels: { app: notes }
spec:
  secretName: notes-ca
  secretTemplate: { labels: { app: notes } }
  isCA: true
  commonName: notes.example CA
  duration: 87600h
  # With a new key, the nodes' certificates would no longer be trusted.
  privateKey: { algorithm: ECDSA, size: 256, rotationPolicy: Never }
  issuerRef:
    name: notes-root
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: notes-0
  labels: { app: notes }
spec:
  secretName: notes-0
  secretTemplate: { labels: { app: notes } }
  uris: ["spiffe://notes.example/node/1"]
  usages: [digital signature, server auth, client auth]
  duration: 2160h
  renewBefore: 720h
  privateKey: { algorithm: ECDSA, size: 256, rotationPolicy: Always }
  issuerRef:
    name: notes-ca
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: notes-1
  labels: { app: notes }
spec:
  secretName: notes-1
  secretTemplate: { labels: { app: notes } }
  uris: ["spiffe://notes.example/node/2"]
  usages: [digital signature, server auth, client auth]
  duration: 2160h
  renewBefore: 720h
  privateKey: { algorithm: ECDSA, size: 256, rotationPolicy: Always }
  issuerRef:
    name: notes-ca
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: notes-2
  labels: { app: notes }
spec:
  secretName: notes-2
  secretTemplate: { labels: { app: notes } }
  uris: ["spiffe://notes.example/node/3"]
  usages: [digital signature, server auth, client auth]
  duration: 2160h
  renewBefore: 720h
  privateKey: { algorithm: ECDSA, size: 256, rotationPolicy: Always }
  issuerRef:
    name: notes-ca
---
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  name: notes-root
  labels: { app: notes }
spec:
  selfSigned: {}
---
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  name: notes-ca
  labels: { app: notes }
spec:
  ca:
    secretName: notes-ca
