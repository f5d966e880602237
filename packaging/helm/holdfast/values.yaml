# The number of nodes. Three survive the loss of one. Before you lower it, remove the last nodes from the cluster.
replicas: 3

# scripts/image builds the image. Push it to a registry of yours.
image:
  repository: holdfast
  # By default, the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
  # Such as [{name: registry}].
  pullSecrets: []

# Each node's volume, for metadata and blocks. Neither value can change after the installation.
storage:
  size: 100Gi
  # By default, the Kubernetes cluster's default class.
  className: ""

# The Service for NFS clients.
nfs:
  type: ClusterIP
  annotations: {}

metrics:
  # The networks that may read port 7401, such as ["10.244.0.0/16"].
  clients: []

# More tables for holdfastd.toml. The chart writes [network], [admin], [nfs] and [metrics].
config: ""

# The DNS domain of the Kubernetes cluster.
clusterDomain: cluster.local

# How long a restarted node has to fetch the replicas that it missed, before an update restarts the next one.
minReadySeconds: 30

# Each probe starts a process in the pod, so raise both values on slow machines. A node is restarted after four failed
# liveness probes, which run every third period.
probes:
  periodSeconds: 10
  timeoutSeconds: 10

membership:
  # How often the pods check for join tokens and for requests for them.
  intervalSeconds: 10

resources:
  requests:
    cpu: 500m
    memory: 2Gi

# Environment variables of the nodes, such as HTTPS_PROXY, in the format of a container's `env`.
env: []

serviceAccount:
  # For a cloud's workload identity.
  annotations: {}

podAnnotations: {}
nodeSelector: {}
tolerations: []
affinity: {}
