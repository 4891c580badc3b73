image:
  repository: ostraka
  tag: ""  # Default: the chart's appVersion.
  pullPolicy: IfNotPresent
imagePullSecrets: []

# Number of members: 1, 3 or 5. To change it later, see docs/operate/deploying.md.
replicaCount: 3

# Number of data nodes, for sharded keyspaces and buckets. To lower it, see docs/operate/deploying.md.
dataNodes: 0
# With data nodes: the pods that an upgrade restarts, "members" or "dataNodes". Upgrade once with each value.
rolling: members
# With users: a secret whose key `user` has NAME:PASSWORD of a user with the role root. New data nodes need it.
joinSecret: ""
# With data nodes: the field of a pod that names its zone.
zoneField: metadata.labels['topology.kubernetes.io/zone']

# "auto": a pod with an empty volume finds out whether to found the cluster or to join it. It founds one only if all
# pods run, and have no data. With "new", a majority is enough.
initialClusterState: auto

# Further settings of `ostraka serve`, such as quota-backend-bytes: "4294967296".
settings: {}

storage:
  size: 8Gi
  storageClassName: ""  # Default: the cluster's default class.

# Regular backups, to a volume or to S3. backup-interval and backup-keep belong in `settings`.
backups:
  claim: ""  # An existing PersistentVolumeClaim that all members can mount: ReadWriteMany.
  url: ""  # s3://BUCKET/PREFIX
  secret: ""  # A secret with variables for S3, such as AWS_ACCESS_KEY_ID and AWS_ENDPOINT_URL.
  serviceAccountName: ""  # An existing account for the members, whose identity may use the bucket.

# Secrets of type kubernetes.io/tls with tls.crt, tls.key and ca.crt. Without them, there is no TLS.
tls:
  clientSecret: ""
  peerSecret: ""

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
