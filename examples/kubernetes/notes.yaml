# Three `kv` nodes that bootstrap their cluster automatically. Apply certificates.yaml first.
apiVersion: v1
kind: Service
metadata:
  name: kv-nodes
spec:
  clusterIP: None
  # Nodes must be able to resolve each other before any of them is ready.
  publishNotReadyAddresses: true
  selector:
    app: kv
  ports:
    - name: raft
      port: 7000
      protocol: UDP
    - name: http
      port: 8080
---
# The service for clients. Any node can serve any request.
apiVersion: v1
kind: Service
metadata:
  name: kv
spec:
  selector:
    app: kv
  ports:
    - name: http
      port: 80
      targetPort: http
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: kv
spec:
  # Every write needs two of the three nodes.
  maxUnavailable: 1
  selector:
    matchLabels:
      app: kv
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: kv
spec:
  serviceName: kv-nodes
  replicas: 3
  # Start all pods together, because the first node bootstraps only after the others respond.
  podManagementPolicy: Parallel
  selector:
    matchLabels:
      app: kv
  template:
    metadata:
      labels:
        app: kv
    spec:
      terminationGracePeriodSeconds: 60
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile:
          type: RuntimeDefault
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels:
                  app: kv
      containers:
        - name: kv
          image: kv:0.1
          command: ["sh", "-c"]
          args:
            - |
              number=${HOSTNAME##*-}
              id=$((number + 1))
              at() { echo "kv-$1.kv-nodes:$2"; }
              set --
              for other in 0 1 2; do
                  [ "$other" = "$number" ] ||
                      set -- "$@" --peer "$((other + 1))=$(at "$other" 7000)@$(at "$other" 8080)"
              done
              exec kv --cluster kv.example --node "$id" --data /data \
                  --listen 0.0.0.0:7000 --advertise "$(at "$number" 7000)" \
                  --http 0.0.0.0:8080 --advertise-http "$(at "$number" 8080)" \
                  --ca "/tls/$id/ca.crt" --cert "/tls/$id/tls.crt" --key "/tls/$id/tls.key" \
                  --allow-insecure-key-permissions "$@"
          ports:
            - name: raft
              containerPort: 7000
              protocol: UDP
            - name: http
              containerPort: 8080
          # Bootstrap waits for all three nodes, and groups open only after replaying their logs.
          startupProbe:
            httpGet:
              path: /healthz
              port: http
            periodSeconds: 2
            failureThreshold: 150
          livenessProbe:
            httpGet:
              path: /healthz
              port: http
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet:
              path: /readyz
              port: http
            periodSeconds: 2
            timeoutSeconds: 5
          lifecycle:
            preStop:
              exec:
                # Transfer this node's leaderships before its clients move to other nodes.
                command:
                  - sh
                  - -c
                  - >-
                    quicraft --data /data --timeout 10 drain $((${HOSTNAME##*-} + 1));
                    sleep 3
          resources:
            requests:
              cpu: 500m
              memory: 512Mi
            limits:
              memory: 2Gi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          volumeMounts:
            - name: data
              mountPath: /data
            - name: tls
              mountPath: /tls
              readOnly: true
      volumes:
        # A StatefulSet mounts the same volumes in all pods, so each pod can read every node's key.
        # If that is unacceptable, run a separate single-replica StatefulSet for each node.
        - name: tls
          projected:
            defaultMode: 0440
            sources:
              - secret:
                  name: kv-node-1
                  items:
                    - { key: ca.crt, path: 1/ca.crt }
                    - { key: tls.crt, path: 1/tls.crt }
                    - { key: tls.key, path: 1/tls.key }
              - secret:
                  name: kv-node-2
                  items:
                    - { key: ca.crt, path: 2/ca.crt }
                    - { key: tls.crt, path: 2/tls.crt }
                    - { key: tls.key, path: 2/tls.key }
              - secret:
                  name: kv-node-3
                  items:
                    - { key: ca.crt, path: 3/ca.crt }
                    - { key: tls.crt, path: 3/tls.crt }
                    - { key: tls.key, path: 3/tls.key }
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests:
            storage: 10Gi
