# The name of the StatefulSet and of the clients' Service, and the prefix of all other names. The
# default is the name of the release. It must begin with a letter, and have at most 45 lowercase
# letters, digits and hyphens.
name: ""

# The image needs the program, the `quicraft` command, `sh`, `cat`, `mkdir`, `mv` and `sleep`. Scheduled
# backups also need `date` and `rm`.
image: notes:0.1
imagePullPolicy: IfNotPresent
imagePullSecrets: []

# The shell script that starts the program. It must keep the node's data in /data, and pass on its
# arguments, which name a subcommand such as `restore`. It can write to /scratch, and has these variables:
#
#   NODE_ID      the ID of this node
#   MEMBERS      ID=HOST:PORT for each member, including this node, separated by spaces
#   CREDENTIALS  the directory with ca.crt, tls.crt, tls.key and possibly crl.pem
#   ANY_ADDRESS  the address to listen on: 0.0.0.0, or [::] if the pod's first address is IPv6
command: |
  exec notes --data /data --credentials "$CREDENTIALS" --secret --replicas 3 \
      --http "$ANY_ADDRESS:8080" --admin-http "$ANY_ADDRESS:8081" $(printf ' --member %s' $MEMBERS) "$@"
# Further environment variables, in the format of a container's `env`.
env: []

ports:
  # The UDP port in MEMBERS. It cannot change after the installation.
  raft: 7000
  # The program's port for clients, and the Service's port that leads to it.
  http: 8080
  service: 80
  # The program's port for probes and metrics. A port of their own keeps clients from crowding them out.
  admin: 8081

# The next three values only apply to the first installation.
#
# The number of pods. Change it later with `operate NAME scale`.
pods: 3
# The cluster name in the nodes' certificates.
clusterName: notes.example
# The cert-manager issuer of the nodes' certificates, such as {name: company, kind: ClusterIssuer}. It
# must sign URI names and provide ca.crt. By default, the chart creates a CA.
issuer: {}

# The largest number of pods that `operate NAME scale` accepts. Changing it restarts the pods.
maxPods: 7

# Lets several pods share a machine, as they must with kind or minikube. The cluster then does not
# survive the loss of that machine.
singleMachine: false

zones:
  # Spreads the pods evenly across the values of `label` on the machines.
  enabled: false
  label: topology.kubernetes.io/zone
nodeSelector: {}
tolerations: []

# A node needs much more memory than the size of its state. See docs/resource-limits.md.
resources:
  requests:
    cpu: 500m
    memory: 512Mi
  limits:
    memory: 2Gi

# Kubernetes does not let these values change after the installation.
storage:
  size: 10Gi
  # By default, the volumes have the default storage class.
  className: ""

# The user and group ID of the program.
user: 10001
# The SELinux context of all pods. Where SELinux is enforcing and gives each pod a level of its own, scheduled
# backups need a fixed one to reach their node, such as {level: "s0:c123,c456"}.
seLinuxOptions: {}

# How long a pod whose drain is refused keeps voting before Kubernetes stops it anyway.
terminationGracePeriodSeconds: 300

probes:
  startup:
    httpGet: { path: /healthz, port: admin }
    periodSeconds: 2
    timeoutSeconds: 5
    failureThreshold: 150
  liveness:
    httpGet: { path: /healthz, port: admin }
    timeoutSeconds: 5
    failureThreshold: 6
    # A node that needs a restart does not wait long for its drain.
    terminationGracePeriodSeconds: 30
  readiness:
    httpGet: { path: /readyz, port: admin }
    periodSeconds: 2
    timeoutSeconds: 5

# These two objects need the Prometheus Operator. Their labels must match the selectors of your Prometheus.
podMonitor:
  enabled: false
  labels: {}
  interval: 15s
# The rules cover every cluster that Prometheus scrapes, so enable them in only one release.
prometheusRule:
  enabled: false
  labels: {}

backup:
  enabled: false
  schedule: "0 3 * * *"
  # The number of backups to keep.
  keep: 7
  # The number of the pod whose node takes the backups.
  pod: 0
  # The volume for the backups, which must outlive any machine.
  size: 20Gi
  className: ""
