# See docs/guides/kubernetes.md.

image:
  # Required: the repository to which you have pushed the image.
  repository: ""
  # The default is the chart's appVersion. To pin a digest, write TAG@sha256:DIGEST.
  tag: ""
  pullPolicy: IfNotPresent
  # For example: [{name: my-registry}]
  pullSecrets: []

# The broker groups. The data nodes of the first two groups are also the name servers.
groups:
  - name: broker-a
    # The number of voters, including a witness. It can only grow, by the procedure in the guide.
    # voters: 3
    # Makes the last of three voters a witness. It cannot change after the installation.
    # witness: false
    # Keys that override `config` in this group.
    # config: {preferredLeaderId: n0}
    # A Service for clients outside the cluster. Its address becomes the group address.
    # external:
    #   host: mq-a.example.com
    #   type: LoadBalancer # or NodePort, which needs `ports`, or ClusterIP behind your own proxy
    #   ports: {broker: 10911, grpc: 8081, namesrv: 9876}
    #   annotations: {}
    #   loadBalancerSourceRanges: []

# The name of a group whose data nodes stop. Their pods keep running, for `quorumlog recover`.
recovery: ""

# Keys of docs/reference/configuration.md for all nodes, such as `fileReservedTime: 168`.
# Without security.enabled, `clientWhitelist` is required: the networks that may send and read.
config: {}

security:
  # An existing Secret with the key cluster.secret.
  secretName: quorumlog
  # Enforces TLS, authentication and authorization. The Secret then also needs the keys server.pem,
  # server.key, admin.json, ca.pem and client.conf.
  enabled: false
  # Allows `external` without `enabled`. A load balancer can hide the clients from clientWhitelist.
  allowInsecureExternal: false

monitoring:
  # Creates a PodMonitor, and a Probe of each group address, for the Prometheus Operator.
  podMonitor: false
  # With security.enabled: an existing Secret with the keys username and password.
  loginSecretName: ""
  # The labels by which Prometheus selects the PodMonitor, the Probes and the PrometheusRule.
  labels: {}
  # Creates a PrometheusRule: --set-file monitoring.rules=conf/alerts.yml
  # The chart adds alerts on its guards and backup jobs, which need kube-state-metrics.
  rules: ""
  # Creates a ConfigMap for Grafana's sidecar: --set-file monitoring.dashboard=conf/grafana.json
  dashboard: ""

# Two voters of a group never share a value of this node label. They also prefer different zones.
# An empty value allows a group on one machine, for development.
topologyKey: kubernetes.io/hostname

# The time for clients and the other nodes to settle before an update stops the next pod.
minReadySeconds: 10

# The time for the Services to remove a pod before its node stops. It needs Kubernetes 1.30.
preStopSeconds: 5

# Scheduled full backups of the first node of each group.
backup:
  # An existing claim with ReadWriteMany, such as a network file system. Empty means no backups.
  claimName: ""
  schedule: "0 3 * * *"
  # The number of backups of each group. The claim needs room for one more, and after a recovery
  # for the earlier backups, until you remove them.
  keep: 7
  # The age of the last successful backup at which QuorumlogBackupIsOld fires.
  alertAfterHours: 30
  # Add limits if a quota demands them.
  resources:
    requests: {cpu: 100m, memory: 256Mi}
  labels: {}
  annotations: {}

# The pods of data nodes.
data:
  # To change the next two values, follow the procedure for a larger volume in the guide.
  storage: 100Gi
  storageClassName: ""
  # A CPU limit would throttle heartbeats and cause elections.
  # The default limits on clients follow limits.memory, or else requests.memory
  # (docs/reference/limits.md).
  resources:
    requests: {cpu: "1", memory: 2Gi}
  labels: {}
  annotations: {}
  nodeSelector: {}
  tolerations: []
  priorityClassName: ""
  serviceAccountName: ""
  nodeAffinity: {}
  topologySpreadConstraints: []
  # Additions to the pod.
  initContainers: []
  containers: []
  volumes: []
  # Additions to the node's container.
  env: []
  volumeMounts: []

# The pods of witnesses. They accept all keys of `data`.
witness:
  # The volume must hold all writes while a data node is down.
  storage: 20Gi
  storageClassName: ""
  resources:
    requests: {cpu: 500m, memory: 256Mi}

# The pod that holds a drain while a voter of its group is not in sync.
guard:
  # Without the guard, a drain can evict a voter while another one runs but is not in sync.
  enabled: true
  # A quota on limits rejects a pod without them.
  resources:
    requests: {cpu: 10m, memory: 32Mi}
    limits: {cpu: 200m, memory: 128Mi}
  labels: {}
  annotations: {}
  nodeSelector: {}
  # An empty list selects the tolerations of the data nodes.
  tolerations: []
  priorityClassName: ""

# If the platform assigns user IDs, set runAsUser, runAsGroup and fsGroup to null. Do not change the
# user after the installation, because only the owner can open a data directory.
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
