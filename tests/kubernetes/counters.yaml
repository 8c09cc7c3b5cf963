# Deploys quicraft/examples/hello_admin.rs, which was not written for Kubernetes. It finds its directories
# by its ID, serves HTTP only on localhost, reads its requests from standard input, and ignores SIGTERM
# as a container's first process. It numbers its members by position, so it cannot change them.
name: counters
clusterName: counters.test
image: counters:0.1
issuer: { name: notes-ca }
singleMachine: true
nodeSelector: { topology.kubernetes.io/zone: zone-1 }
storage: { size: 1Gi, className: fast }
ports: { raft: 7100 }
resources:
  requests: { cpu: 100m, memory: 64Mi }
command: |
  cd /scratch
  umask 077
  rm -rf "data-$NODE_ID" "node-$NODE_ID" requests
  ln -s /data "data-$NODE_ID"
  mkdir "node-$NODE_ID"
  cat "$CREDENTIALS/ca.crt" > "node-$NODE_ID/ca.crt"
  cat "$CREDENTIALS/tls.crt" > "node-$NODE_ID/node-$NODE_ID.crt"
  cat "$CREDENTIALS/tls.key" > "node-$NODE_ID/node-$NODE_ID.key"
  mkfifo requests
  for member in $MEMBERS; do addresses="$addresses ${member#*=}"; done
  trap exit TERM
  hello_admin "$NODE_ID" $addresses "$@" <> requests &
  wait $!
probes:
  startup: { httpGet: null, exec: { command: [quicraft, members] } }
  liveness: { httpGet: null, exec: { command: [quicraft, members] } }
  readiness: { httpGet: null, exec: { command: [quicraft, status] } }
