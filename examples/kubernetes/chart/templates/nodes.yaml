{{- $name := include "quicraft.name" . }}
{{- $pods := include "quicraft.pods" . | int }}
{{- $maxPods := int .Values.maxPods }}
{{- if or (lt (int .Values.pods) 1) (gt $pods $maxPods) }}
{{- fail (printf "the number of pods is %d, but must be between 1 and maxPods, which is %d" $pods $maxPods) }}
{{- end }}
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ $name }}
spec:
  # A shard with three replicas needs two of them, however many pods there are.
  maxUnavailable: 1
  selector:
    matchLabels:
      app: {{ $name }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-nodes
spec:
  clusterIP: None
  # Nodes must be able to resolve each other before any of them is ready.
  publishNotReadyAddresses: true
  selector:
    app: {{ $name }}
  ports:
    - { name: raft, port: {{ .Values.ports.raft }}, protocol: UDP }
    - { name: http, port: {{ .Values.ports.http }} }
---
# The Service for clients. Any node can serve any request.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
spec:
  selector:
    app: {{ $name }}
  ports:
    - { name: http, port: {{ .Values.ports.service }}, targetPort: http }
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
spec:
  serviceName: {{ $name }}-nodes
  replicas: {{ $pods }}
  # Start all pods together, because the first node bootstraps only after the others respond.
  podManagementPolicy: Parallel
  selector:
    matchLabels:
      app: {{ $name }}
  template:
    metadata:
      labels:
        app: {{ $name }}
        # While `operate` removes pods, the Service selects only those that still have this value.
        serving: "true"
      annotations:
        kubectl.kubernetes.io/default-container: {{ $name }}
    spec:
      terminationGracePeriodSeconds: {{ .Values.terminationGracePeriodSeconds }}
      {{- include "quicraft.pod" . | nindent 6 }}
      {{- with .Values.nodeSelector }}
      nodeSelector: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- if not .Values.singleMachine }}
      # Each pod needs a machine of its own.
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels:
                  app: {{ $name }}
      {{- end }}
      {{- if .Values.zones.enabled }}
      topologySpreadConstraints:
        - topologyKey: {{ .Values.zones.label }}
          maxSkew: 1
          whenUnsatisfiable: DoNotSchedule
          labelSelector:
            matchLabels:
              app: {{ $name }}
      {{- end }}
      initContainers:
        # Holds the node back until it can start. `operate` also works on a stopped node in this container.
        - name: wait
          command:
            - sh
            - -c
            - |
              trap 'exit 1' TERM
              {{- include "quicraft.copyCredentials" . | nindent 14 }}
              while :; do
                  copy_credentials
                  if [ -e /members/stopped ]; then
                      reason="the cluster is stopped; run: operate {{ $name }} start"
                  elif [ ! -e "/members/$HOSTNAME" ]; then
                      reason="this pod has no node ID; run: operate {{ $name }} replace $HOSTNAME"
                  # The Secret may have arrived between the copies of two files.
                  elif ! (cd "/tls/$HOSTNAME" && [ -e ca.crt ] && [ -e tls.crt ] && [ -e tls.key ]); then
                      reason="the Secret $HOSTNAME from cert-manager has not arrived yet"
                  else
                      exit 0
                  fi
                  [ "$reason" = "$logged" ] || echo "$reason"
                  logged=$reason
                  sleep 1
              done
          {{- include "quicraft.program" . | nindent 10 }}
            - { name: tls, mountPath: /tls }
            - { name: secrets, mountPath: /secrets, readOnly: true }
      containers:
        - name: {{ $name }}
          command:
            - sh
            - -c
            - |
              set -e
              NODE_ID=$(cat "/members/$HOSTNAME")
              CREDENTIALS=/tls/$HOSTNAME
              MEMBERS=
              for file in /members/{{ $name }}-*; do
                  MEMBERS="${MEMBERS:+$MEMBERS }$(cat "$file")=${file##*/}.{{ $name }}-nodes:{{ .Values.ports.raft }}"
              done
              case $POD_IP in *:*) ANY_ADDRESS='[::]' ;; *) ANY_ADDRESS=0.0.0.0 ;; esac
              export NODE_ID CREDENTIALS MEMBERS ANY_ADDRESS
              {{- .Values.command | trim | nindent 14 }}
          {{- include "quicraft.program" . | nindent 10 }}
            - { name: tls, mountPath: /tls, readOnly: true }
          ports:
            - { name: raft, containerPort: {{ .Values.ports.raft }}, protocol: UDP }
            - { name: http, containerPort: {{ .Values.ports.http }} }
            - { name: admin, containerPort: {{ .Values.ports.admin }} }
          startupProbe: {{- toYaml .Values.probes.startup | nindent 12 }}
          livenessProbe: {{- toYaml .Values.probes.liveness | nindent 12 }}
          readinessProbe: {{- toYaml .Values.probes.readiness | nindent 12 }}
          lifecycle:
            preStop:
              exec:
                command:
                  - sh
                  - -c
                  - |
                    # Fewer than three nodes can never spare one.
                    set -- /members/{{ $name }}-*
                    [ $# -ge 3 ] || force=--force
                    # The node keeps voting for as long as its drain is refused. Other errors mean that the
                    # node has not joined or has no majority, so waiting would not help the cluster.
                    errors=0
                    until [ -e /scratch/stop-now ] || [ $errors = 5 ]; do
                        error=$(quicraft --timeout 10 drain $force "$(cat "/members/$HOSTNAME")" 2>&1) && break
                        echo "cannot drain: $error" > /proc/1/fd/2
                        case $error in
                            *"409 Conflict"*) errors=0 ;;
                            *) errors=$((errors + 1)) ;;
                        esac
                        sleep 2
                    done
                    # Clients keep arriving until every machine has updated the Service.
                    sleep 5
        # Passes renewed certificates and CRLs on to the program. A mount with a subPath would never be updated.
        - name: {{ $name }}-credentials
          command:
            - sh
            - -c
            - |
              trap 'exit 0' TERM
              {{- include "quicraft.copyCredentials" . | nindent 14 }}
              while :; do
                  copy_credentials
                  sleep 5 &
                  wait
              done
          {{- include "quicraft.helper" . | nindent 10 }}
          volumeMounts:
            - { name: tls, mountPath: /tls }
            - { name: secrets, mountPath: /secrets, readOnly: true }
      volumes:
        - name: scratch
          emptyDir: {}
        - name: members
          configMap:
            name: {{ $name }}-members
        - name: tls
          emptyDir: { medium: Memory }
        # A StatefulSet has the same volumes in all pods, so this one has every node's key. The program's
        # container does not mount it.
        - name: secrets
          projected:
            defaultMode: 0440
            sources:
              # The CRL, which nodes load as soon as this ConfigMap is created.
              - configMap:
                  name: {{ $name }}-crl
                  optional: true
                  items:
                    {{- range until $maxPods }}
                    - { key: crl.pem, path: {{ $name }}-{{ . }}/crl.pem }
                    {{- end }}
              {{- range until $maxPods }}
              - secret:
                  name: {{ $name }}-{{ . }}
                  optional: true
                  items:
                    - { key: ca.crt, path: {{ $name }}-{{ . }}/ca.crt }
                    - { key: tls.crt, path: {{ $name }}-{{ . }}/tls.crt }
                    - { key: tls.key, path: {{ $name }}-{{ . }}/tls.key }
              {{- end }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ . }}
        {{- end }}
        resources:
          requests:
            storage: {{ .Values.storage.size }}
