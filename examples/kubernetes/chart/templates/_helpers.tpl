{{/*
Helm creates the certificates before Kubernetes would refuse an invalid name, and never deletes them. A CronJob's
name has at most 52 characters, including "-backup". YAML would read a name such as "no" as a boolean.
*/}}
{{- define "quicraft.name" -}}
{{- $name := .Values.name | default .Release.Name | toString }}
{{- if not (and (regexMatch "^[a-z]([-a-z0-9]{0,43}[a-z0-9])?$" $name) (kindIs "string" (first (fromYamlArray (print "- " $name))))) }}
{{- fail (printf "the name %q is invalid; set `name` to at most 45 lowercase letters, digits and hyphens that begin with a letter and are not a YAML keyword" $name) }}
{{- end }}
{{- if eq $name "wait" }}
{{- fail "the name \"wait\" belongs to the pods' init container; set `name` to another one" }}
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

{{/* The settings that the nodes' pods share with those of the jobs. */}}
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
  {{- with .Values.seLinuxOptions }}
  seLinuxOptions: {{- toYaml . | nindent 4 }}
  {{- end }}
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

{{/* The settings of a container that only runs a small script. Equal values keep a pod's class Guaranteed. */}}
{{- define "quicraft.helper" -}}
{{ include "quicraft.container" . }}
resources:
  requests: { cpu: 50m, memory: 32Mi }
  limits: { cpu: 50m, memory: 32Mi }
{{- end }}

{{/* The settings of the containers that can run the program. Each container adds to the mounts. */}}
{{- define "quicraft.program" -}}
{{ include "quicraft.container" . }}
env:
  - { name: QUICRAFT_DATA, value: /data }
  - { name: TMPDIR, value: /scratch }
  - { name: POD_IP, valueFrom: { fieldRef: { fieldPath: status.podIP } } }
  {{- with .Values.env }}
  {{- toYaml . | nindent 2 }}
  {{- end }}
resources: {{- toYaml .Values.resources | nindent 2 }}
volumeMounts:
  - { name: data, mountPath: /data }
  - { name: scratch, mountPath: /scratch }
  - { name: members, mountPath: /members, readOnly: true }
{{- end }}

{{/* A shell function that copies this pod's credentials, and no others, to the program's volume. */}}
{{- define "quicraft.copyCredentials" -}}
umask 077
mkdir -p "/tls/$HOSTNAME"
copy_credentials() {
    for file in crl.pem ca.crt tls.crt tls.key; do
        text=$(cat "/secrets/$HOSTNAME/$file" 2> /dev/null) || continue
        [ "$text" != "$(cat "/tls/$HOSTNAME/$file" 2> /dev/null)" ] || continue
        printf '%s\n' "$text" > /tls/new && mv /tls/new "/tls/$HOSTNAME/$file"
    done
}
{{- end }}

{{/*
The metadata of an object that Helm creates once, and never upgrades, rolls back or deletes. Helm treats the
attempt after a failed installation as an upgrade.
*/}}
{{- define "quicraft.once" -}}
labels: { app: {{ include "quicraft.name" . }} }
annotations:
  helm.sh/hook: pre-install,pre-upgrade
{{- end }}

{{/* Places a pod on the machine of the pod that takes the backups. */}}
{{- define "quicraft.nearBackupPod" -}}
affinity:
  podAffinity:
    requiredDuringSchedulingIgnoredDuringExecution:
      - topologyKey: kubernetes.io/hostname
        labelSelector:
          matchLabels:
            statefulset.kubernetes.io/pod-name: {{ include "quicraft.name" . }}-{{ int .Values.backup.pod }}
{{- end }}

{{/* A pod that does nothing but mount the volume for the backups. */}}
{{- define "quicraft.bindingPod" -}}
restartPolicy: Never
{{ include "quicraft.pod" . }}
{{ include "quicraft.nearBackupPod" . }}
containers:
  - name: bind
    command: [sh, -c, ":"]
    {{- include "quicraft.helper" . | nindent 4 }}
    volumeMounts:
      - { name: backups, mountPath: /backups }
volumes:
  - { name: backups, persistentVolumeClaim: { claimName: {{ include "quicraft.name" . }}-backups } }
{{- end }}
