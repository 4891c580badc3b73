image:
  repository: ostraka
  tag: ""  # Default: the chart's appVersion.
  pullPolicy: IfNotPresent
imagePullSecrets: []

# The name of all objects, for ever. Default: the release's name. In a parent chart, give "{{ .Release.Name }}-db".
fullnameOverride: ""

# Certificates, users and settings: pass the values.yaml of `ostraka init --kubernetes`, which sets the first two.
init:
  release: ""  # NAMESPACE/NAME
  files: {}  # The chart makes a Secret of them.
  secret: ""  # Instead: an existing Secret with the files of the folder `pods`.

# Number of members: 1, 3 or 5. An upgrade adds and removes nodes: see docs/operate/kubernetes.md.
replicaCount: 3

# Number of data nodes, for sharded keyspaces and buckets.
dataNodes: 0
# With data nodes: the pods that an upgrade restarts, "members" or "dataNodes". "": the members, unless they are up to date.
rolling: ""
# With passwords: a secret whose key `user` has NAME:PASSWORD with the role root, to add data nodes and remove nodes.
joinSecret: ""
# With data nodes: the field of a pod that names its zone.
zoneField: metadata.labels['topology.kubernetes.io/zone']

# "auto": a pod with an empty volume finds out whether to bootstrap the cluster or to join it. It bootstraps only if
# all pods run, and have no data. With "new", a majority is enough, and nothing joins or is restored automatically.
initialClusterState: auto
# After the loss of a majority: the pods whose volumes survive, separated by spaces. This stops all nodes.
recover: ""

# Additional ports, each for the clients of a sharded keyspace, such as orders: 2479.
keyspacePorts: {}

# Additional settings of `ostraka serve`, such as quota-backend-bytes: "4294967296".
settings: {}

storage:
  size: 8Gi
  storageClassName: ""  # Default: the cluster's default class.

# Scheduled backups, to a volume or to S3. A new release saves the changes of each minute, and keeps a week.
# With `helm template` or Argo CD, or with backup-interval or backup-keep in `settings`, that needs the values of
# `ostraka init`, or backup-incremental: true and backup-retention: 7d in `settings`.
backups:
  claim: ""  # An existing PersistentVolumeClaim that all members can mount: ReadWriteMany.
  url: ""  # s3://BUCKET/PREFIX
  secret: ""  # A secret with variables for S3, such as AWS_ACCESS_KEY_ID and AWS_ENDPOINT_URL.
  serviceAccountName: ""  # An existing account for the members, whose identity may use the bucket.
  # true: if all volumes are empty, restore the newest backup without asking. Default: as installed, or else false.
  autoRestore: null

# Instead of `init`: Secrets of type kubernetes.io/tls with tls.crt, tls.key and ca.crt.
tls:
  clientSecret: ""
  peerSecret: ""
  rootSecret: ""  # A client certificate with the CommonName root, for commands in the pods.

# true: install without `init`, and without the first two Secrets of `tls`. Any pod can then read and change all data.
open: false

# The user and group of all pods. "": the platform chooses them, as OpenShift does.
userId: 10001

resources:
  requests:
    cpu: 500m
    memory: 512Mi

# Pods spread over the machines and the zones that these labels name.
topologyKey: kubernetes.io/hostname
zoneKey: topology.kubernetes.io/zone
nodeSelector: {}
tolerations: []
podAnnotations: {}
