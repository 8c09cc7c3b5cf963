{{- $name := include "quicraft.name" . }}
{{- if not (lookup "v1" "ConfigMap" .Release.Namespace (print $name "-members")) }}
{{- if lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
{{- fail (printf "the ConfigMap %s-members is missing, and new node IDs might not match the pods' volumes; restore it, or uninstall the release and install it again if the pods have never started" $name) }}
{{- end }}
# The node ID of each pod. `operate` changes this map and the pods' certificates, so create the objects
# in this file only once. Applying them again would undo those changes.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}-members
  {{- include "quicraft.once" . | nindent 2 }}
    {{- /* Helm creates the map last, so the map exists only if all objects in this file do. */}}
    helm.sh/hook-weight: "1"
data:
  {{- range until (int .Values.pods) }}
  {{ $name }}-{{ . }}: "{{ add1 . }}"
  {{- end }}
{{- if not .Values.issuer }}
---
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  name: {{ $name }}-root
  {{- include "quicraft.once" . | nindent 2 }}
spec:
  selfSigned: {}
---
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  name: {{ $name }}-ca
  {{- include "quicraft.once" . | nindent 2 }}
spec:
  ca:
    secretName: {{ $name }}-ca
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ $name }}-ca
  {{- include "quicraft.once" . | nindent 2 }}
spec:
  secretName: {{ $name }}-ca
  secretTemplate: { labels: { app: {{ $name }} } }
  isCA: true
  {{- /* A common name has at most 64 bytes. */}}
  commonName: {{ .Values.clusterName | trunc 61 }} CA
  duration: 87600h
  # With a new key, the nodes' certificates would no longer be trusted.
  privateKey: { algorithm: ECDSA, size: 256, rotationPolicy: Never }
  issuerRef:
    name: {{ $name }}-root
{{- end }}
{{- range until (int .Values.pods) }}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ $name }}-{{ . }}
  {{- include "quicraft.once" $ | nindent 2 }}
spec:
  secretName: {{ $name }}-{{ . }}
  secretTemplate: { labels: { app: {{ $name }} } }
  uris: ["spiffe://{{ $.Values.clusterName }}/node/{{ add1 . }}"]
  usages: [digital signature, server auth, client auth]
  duration: 2160h
  renewBefore: 720h
  privateKey: { algorithm: ECDSA, size: 256, rotationPolicy: Always }
  issuerRef: {{- $.Values.issuer | default (dict "name" (print $name "-ca")) | toYaml | nindent 4 }}
{{- end }}
{{- end }}
