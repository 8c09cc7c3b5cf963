# Generated from chart/templates/nodes.yaml by ./generate.
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: notes
spec:
  # A shard with three replicas needs two of them, however many pods there are.
  maxUnavailable: 1
  selector:
    matchLabels:
      app: notes
---
apiVersion: v1
kind: Service
metadata:
  name: notes-nodes
spec:
  clusterIP: None
  # Nodes must be able to resolve each other before any of them is ready.
  publishNotReadyAddresses: true
  selector:
    app: notes
  ports:
    - { name: raft, port: 7000, protocol: UDP }
    - { name: http, port: 8080 }
---
# The Service for clients. Any node can serve any request.
apiVersion: v1
kind: Service
metadata:
  name: notes
spec:
  selector:
    app: notes
  ports:
    - { name: http, port: 80, targetPort: http }
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: notes
spec:
  serviceName: notes-nodes
  replicas: 3
  # Start all pods together, because the first node bootstraps only after the others respond.
  podManagementPolicy: Parallel
  selector:
    matchLabels:
      app: notes
  template:
    metadata:
      labels:
        app: notes
        # While `operate` removes pods, the Service selects only those that still have this value.
        serving: "true"
      annotations:
        kubectl.kubernetes.io/default-container: notes
    spec:
      terminationGracePeriodSeconds: 300
      automountServiceAccountToken: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile:
          type: RuntimeDefault
      # Each pod needs a machine of its own.
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels:
                  app: notes
      initContainers:
        # Holds the node back until it can start. `operate` also works on a stopped node in this container.
        - name: wait
          command:
            - sh
            - -c
            - |
              trap 'exit 1' TERM
              umask 077
              mkdir -p "/tls/$HOSTNAME"
              copy_credentials() {
                  for file in crl.pem ca.crt tls.crt tls.key; do
                      text=$(cat "/secrets/$HOSTNAME/$file" 2> /dev/null) || continue
                      [ "$text" != "$(cat "/tls/$HOSTNAME/$file" 2> /dev/null)" ] || continue
                      printf '%s\n' "$text" > /tls/new && mv /tls/new "/tls/$HOSTNAME/$file"
                  done
              }
              while :; do
                  copy_credentials
                  if [ -e /members/stopped ]; then
                      reason="the cluster is stopped; run: operate notes start"
                  elif [ ! -e "/members/$HOSTNAME" ]; then
                      reason="this pod has no node ID; run: operate notes replace $HOSTNAME"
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
          image: "notes:0.1"
          imagePullPolicy: IfNotPresent
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          env:
            - { name: QUICRAFT_DATA, value: /data }
            - { name: TMPDIR, value: /scratch }
            - { name: POD_IP, valueFrom: { fieldRef: { fieldPath: status.podIP } } }
          resources:
            limits:
              memory: 2Gi
            requests:
              cpu: 500m
              memory: 512Mi
          volumeMounts:
            - { name: data, mountPath: /data }
            - { name: scratch, mountPath: /scratch }
            - { name: members, mountPath: /members, readOnly: true }
            - { name: tls, mountPath: /tls }
            - { name: secrets, mountPath: /secrets, readOnly: true }
      containers:
        - name: notes
          command:
            - sh
            - -c
            - |
              set -e
              NODE_ID=$(cat "/members/$HOSTNAME")
              CREDENTIALS=/tls/$HOSTNAME
              MEMBERS=
              for file in /members/notes-*; do
                  MEMBERS="${MEMBERS:+$MEMBERS }$(cat "$file")=${file##*/}.notes-nodes:7000"
              done
              case $POD_IP in *:*) ANY_ADDRESS='[::]' ;; *) ANY_ADDRESS=0.0.0.0 ;; esac
              export NODE_ID CREDENTIALS MEMBERS ANY_ADDRESS
              exec notes --data /data --credentials "$CREDENTIALS" --secret --replicas 3 \
                  --http "$ANY_ADDRESS:8080" --admin-http "$ANY_ADDRESS:8081" $(printf ' --member %s' $MEMBERS) "$@"
          image: "notes:0.1"
          imagePullPolicy: IfNotPresent
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          env:
            - { name: QUICRAFT_DATA, value: /data }
            - { name: TMPDIR, value: /scratch }
            - { name: POD_IP, valueFrom: { fieldRef: { fieldPath: status.podIP } } }
          resources:
            limits:
              memory: 2Gi
            requests:
              cpu: 500m
              memory: 512Mi
          volumeMounts:
            - { name: data, mountPath: /data }
            - { name: scratch, mountPath: /scratch }
            - { name: members, mountPath: /members, readOnly: true }
            - { name: tls, mountPath: /tls, readOnly: true }
          ports:
            - { name: raft, containerPort: 7000, protocol: UDP }
            - { name: http, containerPort: 8080 }
            - { name: admin, containerPort: 8081 }
          startupProbe:
            failureThreshold: 150
            httpGet:
              path: /healthz
              port: admin
            periodSeconds: 2
            timeoutSeconds: 5
          livenessProbe:
            failureThreshold: 6
            httpGet:
              path: /healthz
              port: admin
            terminationGracePeriodSeconds: 30
            timeoutSeconds: 5
          readinessProbe:
            httpGet:
              path: /readyz
              port: admin
            periodSeconds: 2
            timeoutSeconds: 5
          lifecycle:
            preStop:
              exec:
                command:
                  - sh
                  - -c
                  - |
                    # Fewer than three nodes can never spare one.
                    set -- /members/notes-*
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
        - name: notes-credentials
          command:
            - sh
            - -c
            - |
              trap 'exit 0' TERM
              umask 077
              mkdir -p "/tls/$HOSTNAME"
              copy_credentials() {
                  for file in crl.pem ca.crt tls.crt tls.key; do
                      text=$(cat "/secrets/$HOSTNAME/$file" 2> /dev/null) || continue
                      [ "$text" != "$(cat "/tls/$HOSTNAME/$file" 2> /dev/null)" ] || continue
                      printf '%s\n' "$text" > /tls/new && mv /tls/new "/tls/$HOSTNAME/$file"
                  done
              }
              while :; do
                  copy_credentials
                  sleep 5 &
                  wait
              done
          image: "notes:0.1"
          imagePullPolicy: IfNotPresent
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          resources:
            requests: { cpu: 50m, memory: 32Mi }
            limits: { cpu: 50m, memory: 32Mi }
          volumeMounts:
            - { name: tls, mountPath: /tls }
            - { name: secrets, mountPath: /secrets, readOnly: true }
      volumes:
        - name: scratch
          emptyDir: {}
        - name: members
          configMap:
            name: notes-members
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
                  name: notes-crl
                  optional: true
                  items:
                    - { key: crl.pem, path: notes-0/crl.pem }
                    - { key: crl.pem, path: notes-1/crl.pem }
                    - { key: crl.pem, path: notes-2/crl.pem }
                    - { key: crl.pem, path: notes-3/crl.pem }
                    - { key: crl.pem, path: notes-4/crl.pem }
                    - { key: crl.pem, path: notes-5/crl.pem }
                    - { key: crl.pem, path: notes-6/crl.pem }
              - secret:
                  name: notes-0
                  optional: true
                  items:
                    - { key: ca.crt, path: notes-0/ca.crt }
                    - { key: tls.crt, path: notes-0/tls.crt }
                    - { key: tls.key, path: notes-0/tls.key }
              - secret:
                  name: notes-1
                  optional: true
                  items:
                    - { key: ca.crt, path: notes-1/ca.crt }
                    - { key: tls.crt, path: notes-1/tls.crt }
                    - { key: tls.key, path: notes-1/tls.key }
              - secret:
                  name: notes-2
                  optional: true
                  items:
                    - { key: ca.crt, path: notes-2/ca.crt }
                    - { key: tls.crt, path: notes-2/tls.crt }
                    - { key: tls.key, path: notes-2/tls.key }
              - secret:
                  name: notes-3
                  optional: true
                  items:
                    - { key: ca.crt, path: notes-3/ca.crt }
                    - { key: tls.crt, path: notes-3/tls.crt }
                    - { key: tls.key, path: notes-3/tls.key }
              - secret:
                  name: notes-4
                  optional: true
                  items:
                    - { key: ca.crt, path: notes-4/ca.crt }
                    - { key: tls.crt, path: notes-4/tls.crt }
                    - { key: tls.key, path: notes-4/tls.key }
              - secret:
                  name: notes-5
                  optional: true
                  items:
                    - { key: ca.crt, path: notes-5/ca.crt }
                    - { key: tls.crt, path: notes-5/tls.crt }
                    - { key: tls.key, path: notes-5/tls.key }
              - secret:
                  name: notes-6
                  optional: true
                  items:
                    - { key: ca.crt, path: notes-6/ca.crt }
                    - { key: tls.crt, path: notes-6/tls.crt }
                    - { key: tls.key, path: notes-6/tls.key }
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests:
            storage: 10Gi
