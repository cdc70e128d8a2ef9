# The manual is docs/operating/helm.md.

# For `condition: kontiki.enabled` of a parent chart.
enabled: true

image:
  # Required. Build the image with tools/deploy/Containerfile, and push it to your registry.
  repository: ""
  # The chart's appVersion by default.
  tag: ""
  pullPolicy: IfNotPresent
  # Names of Secrets for the registry.
  pullSecrets: []

# Number of members, 1 to 9. One upgrade must keep a majority of them: 5 to 3 works, 3 to 1 does not.
replicas: 3
# Skips that check. Use it only to take back an increase whose pods have never run.
skipScaleDownCheck: false

# Key prefixes that each get a shard. They cannot change after the installation.
shardPrefixes: []
# Further flags of the members, such as --auto-compaction-retention=1h.
extraArgs: []

# Each member's volume. Kubernetes does not allow changes of these values.
storage:
  size: 16Gi
  # The cluster's default class if empty.
  className: ""

# The memory limit sets the member's memory budget. A CPU limit pauses the member, so there is none.
resources:
  requests:
    cpu: 500m
    memory: 1Gi
  limits:
    memory: 1Gi

# The certificate of a port comes from its secretName, its issuerRef or the common issuerRef, or else Helm generates it.
# A Secret needs the keys tls.crt, tls.key and ca.crt.
tls:
  # Issuer of cert-manager, such as {name: my-ca, kind: ClusterIssuer}. It must provide ca.crt.
  issuerRef: {}
  # Peers always use TLS, and verify each other.
  peer:
    secretName: ""
    issuerRef: {}
  client:
    enabled: false
    secretName: ""
    issuerRef: {}
    # Requires a certificate of the same CA from each client.
    requireCertificates: false

rootPassword:
  # Without secretName, `helm install` generates a password in the Secret RELEASE-kontiki-root. It enables authentication
  # only in a new, empty cluster. With false, every client of a new cluster has full access.
  generate: true
  # Your own Secret with the password of the user root, and its key. It enables authentication for existing data too.
  secretName: ""
  key: password

service:
  type: ClusterIP
  annotations: {}

# "required" never puts two members into one topology domain. "preferred" does so if there are too few.
antiAffinity:
  mode: preferred
  topologyKey: kubernetes.io/hostname
nodeSelector: {}
tolerations: []
priorityClassName: ""
podAnnotations: {}
# Further labels of all pods.
podLabels: {}

# User and groups of all pods. Disable them on OpenShift, which assigns its own.
podIds:
  enabled: true
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532

# Lets a node drain evict only one member at a time, and none of two members.
podDisruptionBudget:
  enabled: true

# Needs the Prometheus Operator. With continuousBackup, it also adds a scrape and an alert for the follower.
serviceMonitor:
  enabled: false
  interval: 30s
  labels: {}

backup:
  enabled: false
  schedule: "17 3 * * *"
  # Number of backups to keep. Those from before a restore or the loss of all volumes stay in addition.
  keep: 7
  # Existing PersistentVolumeClaim. If empty, the chart creates one, which outlasts the release.
  claimName: ""
  storage:
    size: 32Gi
    className: ""
  resources:
    requests:
      cpu: 100m
      memory: 128Mi

# A Deployment that runs `kontiki backup --follow`.
continuousBackup:
  # s3://BUCKET/PREFIX. If empty, there is no such Deployment.
  target: ""
  # Secret whose keys become variables: AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY, AWS_ENDPOINT_URL, AWS_REGION.
  secretName: ""
  # Secret with the CAs of the S3 service as ca.crt. The image has no CAs, so this is required unless extraArgs has
  # --s3-endpoint=http://...
  caSecretName: ""
  # Further flags, such as --retention=168h.
  extraArgs: []
  resources:
    requests:
      cpu: 100m
      memory: 256Mi

# Path of tools/deploy/seccomp.json on the nodes, relative to the kubelet's seccomp directory. It allows io_uring.
# If empty, the runtime's default profile applies, and the members use epoll.
ioUringSeccompProfile: ""

# It cannot change once a cluster exists, because it is in the members' URLs.
clusterDomain: cluster.local
