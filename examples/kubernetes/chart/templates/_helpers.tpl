{{/*
Helm creates the certificates before Kubernetes would refuse an invalid name, and never deletes them. A CronJob's
name has at most 52 characters, including "-backup". YAML would read a name such as "no" as a boolean.
*/}}
{{- define "quicraft.name" -}}
{{- $name := .Values.name | default .Release.Name | toString }}
{{- if not (and (regexMatch "^[a-z]([-a-z0-9]{0,43}[a-z0-9])?$" $name) (kindIs "string" (first (fromYamlArray (print "- " $name))))) }}
{{- fail (printf "the name %q is invalid; set `name` to at most 45 lowercase letters, digits and hyphens that begin with a letter and are not a YAML keyword" $name) }}
{{- end }}
{{- $name }}
{{- end }}

{{/*
The number of pods. Only `operate` may change it, because that also adds and removes the nodes. An upgrade
therefore keeps the present number, and a second installation starts the pods that are still members.
*/}}
{{- define "quicraft.pods" -}}
{{- $name := include "quicraft.name" . }}
{{- $set := lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
{{- $members := lookup "v1" "ConfigMap" .Release.Namespace (print $name "-members") }}
{{- if $set }}
{{- $set.spec.replicas }}
{{- else if $members }}
{{- len (regexFindAll (print " " $name "-[0-9]+") (print " " (keys $members.data | join " ")) -1) }}
{{- else }}
{{- .Values.pods }}
{{- end }}
{{- end }}

{{/* The settings that the nodes' pods share with those of the backups. */}}
{{- define "quicraft.pod" -}}
automountServiceAccountToken: false
securityContext:
  runAsNonRoot: true
  runAsUser: {{ int .Values.user }}
  runAsGroup: {{ int .Values.user }}
  fsGroup: {{ int .Values.user }}
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile:
    type: RuntimeDefault
{{- with .Values.imagePullSecrets }}
imagePullSecrets: {{- toYaml . | nindent 2 }}
{{- end }}
{{- with .Values.tolerations }}
tolerations: {{- toYaml . | nindent 2 }}
{{- end }}
{{- end }}

{{/* The settings of every container. */}}
{{- define "quicraft.container" -}}
image: {{ .Values.image | quote }}
imagePullPolicy: {{ .Values.imagePullPolicy }}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities:
    drop: [ALL]
{{- end }}

{{/* The settings of the containers that can run the program. */}}
{{- define "quicraft.program" -}}
{{ include "quicraft.container" . }}
env:
  - { name: QUICRAFT_DATA, value: /data }
  - { name: TMPDIR, value: /scratch }
  {{- with .Values.env }}
  {{- toYaml . | nindent 2 }}
  {{- end }}
resources: {{- toYaml .Values.resources | nindent 2 }}
volumeMounts:
  - { name: data, mountPath: /data }
  - { name: scratch, mountPath: /scratch }
  - { name: tls, mountPath: /tls, readOnly: true }
  - { name: members, mountPath: /members, readOnly: true }
{{- end }}

{{/* The metadata of an object that Helm creates once, and never upgrades, rolls back or deletes. */}}
{{- define "quicraft.once" -}}
labels: { app: {{ include "quicraft.name" . }} }
annotations: { helm.sh/hook: pre-install }
{{- end }}
