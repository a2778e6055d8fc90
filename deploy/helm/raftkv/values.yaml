# docs/helm.md explains these values.

image:
  # Required. No image is published: build the Dockerfile, push the image to your registry, and name it here.
  repository: ""
  # Default: the appVersion of the chart.
  tag: ""
  pullPolicy: IfNotPresent
  # Names of Secrets with credentials for the registry.
  pullSecrets: []

# Number of members: 3 survive the loss of one, and 5 the loss of two. An upgrade resizes the running cluster.
members: 3

# Part of the cluster's ID. Default: NAMESPACE.NAME.
clusterToken: ""

# DNS domain of the Kubernetes cluster. Fixed at the installation.
clusterDomain: cluster.local

# The volume of each member. To change it later, see "Grow the volumes" in the guide.
storage:
  # Four times the quota, plus 1 GiB: a member receives a store beside its old one, and each may be twice the quota.
  # Long keys with short values need more; see docs/sizing.md.
  size: 9Gi
  # Default: the default class of the Kubernetes cluster.
  className: ""

# Size of the data in use at which writes are refused.
quotaBytes: 2147483648

# History that automatic compaction keeps: a duration such as 30m (periodic), or a number of revisions (revision).
compaction:
  mode: periodic
  retention: 1h

# Allow a new installation in which a port has no TLS. Any pod that reaches that port can read and change all data.
allowPlaintext: false

# Each Secret has the keys tls.crt, tls.key and ca.crt, like the folders `client` and `peer` of `raftctl cluster init`.
# Without a name, the port does not use TLS. The two ports must not share a CA.
tls:
  client:
    secretName: ""
    # Give pod N its own key, from the Secret `secretName`-N. A pod gets a new key only when it is replaced.
    perPod: false
    # Admit only clients with a certificate from ca.crt.
    # With perPod, as for the folders of `raftctl cluster`, members also get --fail-closed. To turn that off for other
    # certificates, put --fail-closed=false into extraArgs.
    requireCertificates: true
    # Refuse the certificates that the key crl.pem lists, or has ever listed.
    revocationList: false
  peer:
    # Members always require certificates from each other.
    secretName: ""
    perPod: false
    # Give the members the certificates, but keep http. This is the first step in turning peer TLS on or off later.
    prepareOnly: false
    revocationList: false

# Continuous backup.
backup:
  # s3://BUCKET/PREFIX, or file:///backup with claimName. Empty: no backup.
  url: ""
  # How far back the archive can be restored.
  retention: 168h
  # Public keys (age1...) for which the archive is encrypted.
  recipients: []
  # Secret whose keys become variables: AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY, AWS_REGION, AWS_ENDPOINT_URL.
  secretName: ""
  # Existing ReadWriteMany claim, which all members mount at /backup.
  claimName: ""

# Restore when all volumes are empty. Put --restore-rev and --restore-timeline into extraArgs.
restore:
  # URL of an archive, usually backup.url, or a snapshot file in /backup or /data. Empty: no restore.
  from: ""
  # Time to restore from an archive, such as 2026-03-01T14:05:00Z. Default: the newest.
  time: ""
  # First revision of the new cluster, above all that clients have seen. A file needs it; 0: 10^9 above the archive.
  startRevision: 0
  # Token that the members have logged when they refused to repeat a restore.
  token: ""
  # Secret whose key `identity` has the private keys of an encrypted archive.
  identitySecretName: ""

# required: each member has a node of its own. preferred: members share nodes if they must, and can then fail together.
spreading: required

# A member derives its budget from the memory limit. 2Gi suits the default quota; see docs/sizing.md.
# There is no CPU limit, because a throttled leader misses heartbeats.
resources:
  requests:
    cpu: 500m
    memory: 512Mi
  limits:
    memory: 2Gi

# Further flags of raftkv, each as --NAME=VALUE.
extraArgs: []

# Upgrade although a member is not ready, or a rollout is unfinished. This can take the quorum: use it for one upgrade only.
skipHealthCheck: false

# Replace raftkv with an idle process in every pod, to work on the volumes. The cluster is down meanwhile.
maintenance: false

nodeSelector: {}
tolerations: []
priorityClassName: ""
serviceAccountName: ""

# Labels of all objects and pods, except the volume claims.
commonLabels: {}
# Labels and annotations of the members' pods.
podLabels: {}
podAnnotations: {}
# The Service for clients.
service:
  annotations: {}

# Further variables of the members, as in the `env` of a container.
extraEnv: []

# Admit only members to the peer port. Each list is the `from` of an ingress rule, and an empty one admits nobody.
# The members and the chart's own jobs are always admitted.
networkPolicy:
  enabled: false
  # Who may connect to port 2379. Default: all pods in this namespace.
  clients:
    - podSelector: {}
  # Who may connect to port 2381. Default: all pods in all namespaces.
  metrics:
    - namespaceSelector: {}

# Objects for the Prometheus Operator, which must be installed.
monitoring:
  # Scrape the members, as the job NAMESPACE/NAME.
  serviceMonitor: false
  interval: 15s
  # Install raftkv's alerts for that job.
  prometheusRule: false
  # Labels of both objects, by which your Prometheus selects them.
  labels: {}
  # Labels that are added to every alert.
  alertLabels: {}
