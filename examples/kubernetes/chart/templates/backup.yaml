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
{{- $bindingPod := include "quicraft.bindingPod" . }}
# Most storage classes bind a claim only once a pod uses it, and `helm --wait` cannot wait for the first backup.
apiVersion: batch/v1
kind: Job
metadata:
  # The pod of a job cannot change, so other settings need another job.
  name: {{ $name }}-bind-{{ $bindingPod | sha256sum | trunc 8 }}
spec:
  template:
    spec: {{- $bindingPod | nindent 6 }}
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
          {{- include "quicraft.nearBackupPod" . | nindent 10 }}
          containers:
            - name: backup
              command:
                - sh
                - -ec
                - |
                  # Files with other names belong to the operator.
                  pattern='/backups/????-??-??T??????Z.backup'
                  new=/backups/$(date -u +%Y-%m-%dT%H%M%SZ).backup
                  # A backup that was killed has left its temporary file.
                  rm -f $pattern.part
                  quicraft --data /data backup --out "$new"
                  # The new backup is always kept, even if a wrong clock has made it look like the oldest.
                  set -- $pattern
                  excess=$(($# - {{ int .Values.backup.keep }}))
                  for old; do
                      [ $excess -gt 0 ] && [ "$old" != "$new" ] || continue
                      rm "$old"
                      excess=$((excess - 1))
                  done
              {{- include "quicraft.container" . | nindent 14 }}
              resources:
                requests: { cpu: 100m, memory: 64Mi }
              volumeMounts:
                - { name: data, mountPath: /data, readOnly: true }
                - { name: backups, mountPath: /backups }
          volumes:
            # With SELinux, a writable claim would get this pod's label, which locks the node out.
            - { name: data, persistentVolumeClaim: { claimName: data-{{ $pod }}, readOnly: true } }
            - { name: backups, persistentVolumeClaim: { claimName: {{ $name }}-backups } }
{{- end }}
