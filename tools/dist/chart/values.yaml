# The image that you have built from tools/dist/Containerfile, with its registry and tag.
image: ""
imagePullSecrets: []

# The number of nodes in each shard. Change it by one at a time, as the manual's page deploy.md says.
replicas: 3

# The number of shards. Read shards.md before you raise it, and deploy.md before you lower it.
shards: 1

# The Secret whose key `password` closes a new cluster. An empty name leaves the cluster open.
passwordSecret: raftcache-password

tls:
  # The Secret with the keys tls.crt, tls.key and ca.crt. An empty name means no TLS.
  secret: ""
  # With `optional`, clients may also connect without TLS.
  clients: only

# Further variables of cached, such as CACHED_MAX_MEMORY_POLICY: allkeys-lru.
settings: {}

# The data set may take half of the limit on memory.
resources:
  requests: {cpu: 500m, memory: 2Gi}
  limits: {memory: 2Gi}

# A volume holds up to three snapshots and the journal. An empty class means the default one.
storage:
  size: 10Gi
  class: ""

# With `required`, no two nodes of a shard share a machine. `preferred` also fits few machines.
spread: required
nodeSelector: {}
tolerations: []
podAnnotations: {}
clusterDomain: cluster.local

backup:
  # An existing PersistentVolumeClaim, which gets one backup for each day of the week. An empty name
  # means no backups.
  claim: ""
  schedule: "15 3 * * *"
