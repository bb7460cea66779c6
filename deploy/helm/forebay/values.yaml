# docs/install.md#kubernetes in Forebay's repository explains these values in use.

image:
  # Required: the repository to which you pushed the image of deploy/Dockerfile.
  repository: ""
  # The default is the chart's version.
  tag: ""
  pullPolicy: IfNotPresent
imagePullSecrets: []

# The number of nodes: 1, or 3 and more. Drain a node before you lower it.
replicas: 3

# The name of your Secret with the keys `password` and `cluster-secret`. The default is the name of
# the StatefulSet.
secret: ""

# The Secret and its key with the database's URL. Without a name, the nodes are a plain cache.
origin:
  secret: ""
  key: url

# The text of a groups file: --set-file groups=groups.toml
groups: ""

# Settings by their keys in the configuration file, such as `tables: all` or `copies: 2`.
settings:
  # For a new cluster. An application that was written for one Redis server needs single-server.
  preset: none
  # By default, the limit is 80 % of resources.limits.memory, and only rows are evicted. With this setting, keys with a TTL are, too.
  # maxmemory: 800mb
  # For queues and sessions: also log each write, so that a crash of all pods loses at most two seconds.
  # appendonly: true

resources:
  requests: { cpu: "1", memory: 1Gi }
  limits: { memory: 1Gi }

zones:
  # Spread the pods evenly over zones, and give each node the zone of its machine.
  enabled: false
  # The object from which a pod reads the label topology.kubernetes.io/zone.
  #   node  An init container asks the API server. The chart creates a ClusterRole for this.
  #   pod   Kubernetes 1.35 or later copies the label to the pod.
  source: node
  # The image of the init container. It needs sh, sed and curl.
  image: curlimages/curl:8.11.1

# Each node's volume for its identity, the Raft log and pending writes. Fixed after the installation.
storage:
  size: 2Gi
  className: ""

# The service for applications.
service:
  type: ClusterIP
  annotations: {}

# Names of Secrets with the keys tls.crt and tls.key. The one for peers also needs ca.crt.
tls:
  clientSecret: ""
  peerSecret: ""

# The template forebay.sidecar, for an application's pod. It needs settings.queries.
sidecar:
  # The database's URL, without a user or a password.
  origin: ""
  # The name of your Secret with the key `cache`: redis://USER:PASSWORD@NODES
  secret: forebay-sidecar
  resources:
    requests: { cpu: 100m, memory: 256Mi }
    limits: { memory: 256Mi }
  extraEnv: []

# With an image, the chart adds an example Deployment of this application with its sidecar. Its
# DATABASE_URL is the key `database-url` of sidecar.secret.
application:
  image: ""
  command: []

# Keep it at least 20 s above settings.grace, which is 30 s by default.
terminationGracePeriodSeconds: 60
clusterDomain: cluster.local

podSecurityContext:
  runAsNonRoot: true
  runAsUser: 6379
  runAsGroup: 6379
  fsGroup: 6379
  # By default, each mount would open the node's private files to the group again.
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: { type: RuntimeDefault }

# These values go into the manifests as they are.
podAnnotations: {}
podLabels: {}
serviceAccountAnnotations: {}
nodeSelector: {}
affinity: {}
tolerations: []
priorityClassName: ""
extraEnv: []
extraVolumes: []
extraVolumeMounts: []
