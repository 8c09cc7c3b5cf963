{{- $name := include "quicraft.name" . }}
# A rollback to this revision would also restore its number of pods, and so stop nodes that have been added
# since. Helm runs this job first, even for the automatic rollback of a failed upgrade, and stops if it fails.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-rollback-check
  annotations:
    helm.sh/hook: pre-rollback
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-failed
spec:
  backoffLimit: 0
  ttlSecondsAfterFinished: 86400
  template:
    spec:
      restartPolicy: Never
      {{- include "quicraft.pod" . | nindent 6 }}
      {{- with .Values.nodeSelector }}
      nodeSelector: {{- toYaml . | nindent 8 }}
      {{- end }}
      containers:
        - name: check
          command:
            - sh
            - -c
            - |
              pods={{ include "quicraft.pods" . }}
              set -- /members/{{ $name }}-*
              [ $# != $pods ] || exit 0
              echo "the cluster has $# nodes, but this revision has $pods pods; upgrade to its values instead"
              exit 1
          {{- include "quicraft.helper" . | nindent 10 }}
          volumeMounts:
            - { name: members, mountPath: /members, readOnly: true }
      volumes:
        - { name: members, configMap: { name: {{ $name }}-members } }
