# Three nodes of `notes` that bootstrap their cluster automatically. Create bootstrap.yaml first.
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
  name: notes
spec:
  selector:
    app: notes
  ports:
    - name: http
      port: 80
      targetPort: http
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: notes
spec:
  # Every write needs two of the three nodes.
  maxUnavailable: 1
  selector:
    matchLabels:
      app: notes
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
                  app: notes
      containers:
        - name: notes
          image: notes:0.1
          command: ["sh", "-c"]
          args:
            - |
              if [ ! -e "/members/$HOSTNAME" ]; then
                  echo "this pod has no node ID yet; run join-pod $HOSTNAME" >&2
                  exit 1
              fi
              set --
              for file in /members/notes-*; do
                  set -- "$@" --member "$(cat "$file")=${file##*/}.notes-nodes:7000"
              done
              exec notes --data /data --credentials "/tls/$HOSTNAME" --secret --replicas 3 \
                  --http 0.0.0.0:8080 --admin-http 0.0.0.0:8081 "$@"
          ports:
            - name: raft
              containerPort: 7000
              protocol: UDP
            - name: http
              containerPort: 8080
            # The probes have a port of their own, so that clients cannot crowd them out.
            - name: admin
              containerPort: 8081
          # Bootstrap waits for all three nodes, and groups open only after replaying their logs.
          startupProbe:
            httpGet:
              path: /healthz
              port: admin
            periodSeconds: 2
            failureThreshold: 150
          livenessProbe:
            httpGet:
              path: /healthz
              port: admin
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet:
              path: /readyz
              port: admin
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
                    quicraft --data /data --timeout 10 drain "$(cat "/members/$HOSTNAME")";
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
            - name: members
              mountPath: /members
              readOnly: true
      volumes:
        - name: members
          configMap:
            name: notes-members
        # A StatefulSet mounts the same volumes in all pods, so each pod can read every node's key.
        # If that is unacceptable, run a separate single-replica StatefulSet for each node.
        # For more than five pods, add further entries.
        - name: tls
          projected:
            defaultMode: 0440
            sources:
              # The revocation list, which nodes load as soon as this ConfigMap is created.
              - configMap:
                  name: notes-crl
                  optional: true
                  items:
                    - { key: crl.pem, path: notes-0/crl.pem }
                    - { key: crl.pem, path: notes-1/crl.pem }
                    - { key: crl.pem, path: notes-2/crl.pem }
                    - { key: crl.pem, path: notes-3/crl.pem }
                    - { key: crl.pem, path: notes-4/crl.pem }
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
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests:
            storage: 10Gi
