# An unknown value fails `helm install`, but is only a warning in `helm upgrade`. `helm template`, which
# Argo CD uses, can't tell an install from an upgrade. So it accepts unknown values, and any characters
# in the release's name. `helm install --dry-run=server` checks the values and the name.

# The image that you have built from tools/dist/Containerfile, with its registry and tag.
image: ""
imagePullSecrets: []

# The number of nodes in each shard. Change it by one at a time, as the manual's operate/kubernetes.md says.
replicas: 3

# The number of shards. Read operate/shards.md before you raise it, and operate/kubernetes.md before you lower it.
shards: 1

# The Secret whose key `password` is the password of a new cluster. With an empty name, the cluster
# has no authentication, and protected mode is off.
passwordSecret: raftcache-password

tls:
  # The Secret with the keys tls.crt, tls.key and ca.crt. An empty name means no TLS.
  secret: ""
  # With `optional`, clients may also connect without TLS.
  clients: only
  # With `only`, the nodes never talk to each other without TLS. Before you set this for a cluster
  # that exists, run `cachecli tls require`.
  peers: optional
  # With this Secret, clients need a certificate. Its key ca.crt is their CA, and tls.crt and tls.key
  # are one such certificate, for cachecli in the pods and jobs.
  clientSecret: ""

# A port at which each pod is only a sentinel, such as 26379. StackExchange.Redis needs it. 0 means
# none.
sentinelPort: 0

# Further variables of cached, such as CACHED_MAX_MEMORY_POLICY: allkeys-lru.
settings: {}

# The data set may take half of the limit on memory.
resources:
  requests: {cpu: 500m, memory: 2Gi}
  limits: {memory: 2Gi}

# A volume holds up to three snapshots and the write-ahead log. An empty class means the default one.
storage:
  size: 10Gi
  class: ""

# With `required`, no two nodes of a shard share a machine. `preferred` also fits few machines.
spread: required
nodeSelector: {}
tolerations: []
podAnnotations: {}
clusterDomain: cluster.local

# The beginning of all names, instead of the release's name. Changing it gives a new, empty cluster.
# You need it unless the release's name begins with a letter, has no dot, and has at most 52 characters,
# or 45 with backups or shards.
fullnameOverride: ""
# Further labels of all objects and pods.
labels: {}
# The user and the group of all processes.
uid: 10001
# An existing ServiceAccount for all pods. An empty name means the namespace's default one.
serviceAccountName: ""

# The service for clients.
service:
  type: ClusterIP
  annotations: {}

# A ServiceMonitor for the Prometheus Operator, with the labels by which your Prometheus selects it.
serviceMonitor:
  enabled: false
  labels: {}

# Without `place` or `claim`, there are no backups.
backup:
  # A destination for rclone, such as s3:bucket/cache, and the Secret whose key rclone.conf defines it.
  place: ""
  rcloneSecret: raftcache-rclone
  keepDays: 14
  # The number of newest backups that stay at the destination whatever their age. null means 7.
  keepAtLeast: null
  # An existing PersistentVolumeClaim, which gets one backup for each day of the week.
  claim: ""
  schedule: "15 3 * * *"
  # A job that takes longer, with its retries, is stopped so that it doesn't block later ones.
  timeoutSeconds: 43200

# With true, the pods keep their volumes but run no node, so that you can restore or repair them. The
# manual's page operate/kubernetes.md has the steps.
maintenance: false

# The chart refuses an upgrade that would take away a majority, unless this is the number of the
# revision that the upgrade creates. The refusal names that number.
allowOutageInRevision: 0
