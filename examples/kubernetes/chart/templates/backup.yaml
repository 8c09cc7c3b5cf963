{{- if .Values.backup.enabled }}
{{- $name := include "quicraft.name" . }}
{{- $pod := printf "%s-%d" $name (int .Values.backup.pod) }}
{{- if lt (int .Values.backup.keep) 1 }}
{{- fail "backup.keep must be at least 1" }}
{{- end }}
{{- if ge (int .Values.backup.pod) (include "quicraft.pods" . | int) }}
{{- fail (printf "backup.pod names %s, which is not one of the pods" $pod) }}
{{- end }}
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: {{ $name }}-backups
  annotations:
    helm.sh/resource-policy: keep
spec:
  accessModes: [ReadWriteOnce]
  {{- with .Values.backup.className }}
  storageClassName: {{ . }}
  {{- end }}
  resources:
    requests:
      storage: {{ .Values.backup.size }}
---
apiVersion: batch/v1
kind: CronJob
metadata:
  name: {{ $name }}-backup
spec:
  schedule: {{ .Values.backup.schedule | quote }}
  # A job that can never start, because its pod's machine is lost, must not block later backups.
  concurrencyPolicy: Replace
  jobTemplate:
    spec:
      template:
        metadata:
          labels:
            app: {{ $name }}-backup
        spec:
          restartPolicy: Never
          {{- include "quicraft.pod" . | nindent 10 }}
          # Only the socket in a node's data directory serves backups, so the job runs on that node's machine.
          affinity:
            podAffinity:
              requiredDuringSchedulingIgnoredDuringExecution:
                - topologyKey: kubernetes.io/hostname
                  labelSelector:
                    matchLabels:
                      statefulset.kubernetes.io/pod-name: {{ $pod }}
          containers:
            - name: backup
              command:
                - sh
                - -ec
                - |
                  # A backup that was killed has left its temporary file.
                  rm -f /backups/*.backup.part
                  quicraft --data /data backup --out "/backups/$(date -u +%Y-%m-%dT%H%M%SZ).backup"
                  set -- /backups/*.backup
                  while [ $# -gt {{ int .Values.backup.keep }} ]; do
                      rm "$1"
                      shift
                  done
              {{- include "quicraft.container" . | nindent 14 }}
              resources:
                requests: { cpu: 100m, memory: 64Mi }
              volumeMounts:
                - { name: data, mountPath: /data, readOnly: true }
                - { name: backups, mountPath: /backups }
          volumes:
            - { name: data, persistentVolumeClaim: { claimName: data-{{ $pod }} } }
            - { name: backups, persistentVolumeClaim: { claimName: {{ $name }}-backups } }
{{- end }}
