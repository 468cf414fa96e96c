# See docs/deployment.md.

# Three values of the node label `zoneLabel`, or one for a cluster that need not survive the loss of a zone. They cannot be
# changed or reordered after the installation.
zones: []
zoneLabel: topology.kubernetes.io/zone
# Decommission a broker before you lower this number.
brokersPerZone: 1

# Lets the first broker create the cluster. Use it for the first installation only: while it is set, that broker
# creates a second cluster if it loses its volume and cannot reach another broker. Changing it restarts nothing.
bootstrap: false

image:
  # Build the image with packaging/build-container and push it to your registry.
  repository: corelog
  # Empty for the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
  pullSecrets: []

# Further settings from docs/configuration.md, such as `default_partitions: 6`. They override those of the chart.
settings: {}

# A broker derives its cores and memory budgets from the limits.
resources:
  limits: {cpu: 2, memory: 4Gi}

storage:
  size: 100Gi
  # Empty for the default class. It needs `volumeBindingMode: WaitForFirstConsumer`.
  className: ""

security:
  # TLS for clients and between brokers, and authentication. Without it, everyone who can connect is an operator.
  enabled: true
  # Names of existing Secrets. The chart generates each one whose name is empty.
  # Key `secret`: at least 16 characters, with which the brokers authenticate each other. See docs/security.md for its rotation.
  clusterSecret: ""
  # Keys `username` (admin) and `password`.
  operatorSecret: ""
  # Keys `tls.crt`, `tls.key` and `ca.crt`, as cert-manager writes them.
  tlsSecret: ""

networkPolicy:
  # Restricts the peer ports to the brokers.
  enabled: true
  # NetworkPolicy peers that may connect to the client ports, besides the pods of this release; empty for all.
  clients: []

objectStore:
  # Such as s3://BUCKET/PATH; empty for no large payloads and no tiered topics.
  url: ""
  # Such as `region: eu-west-1`.
  options: {}
  # A Secret whose key `options` has the credentials, one `key = value` per line.
  credentialsSecret: ""
  # A ConfigMap whose key `ca.crt` has the CAs of the store. HTTPS needs it, because the image has none.
  caConfigMap: ""

# One Service per broker, for clients outside Kubernetes. They connect to POD.DOMAIN, such as corelog-a-0.example.com.
external:
  enabled: false
  # LoadBalancer uses port 9094. NodePort uses `firstNodePort` for broker 1, the next port for broker 2, and so on.
  type: LoadBalancer
  domain: ""
  firstNodePort: 31094
  annotations: {}
  loadBalancerSourceRanges: []

# See docs/canary.md. It starts once `bootstrap` is false.
canary:
  enabled: true
  # A Secret with the keys `username` and `password`; empty for `admin`.
  credentialsSecret: ""
  # Further flags of `corelog canary`.
  arguments: []
  resources:
    requests: {cpu: 50m, memory: 64Mi}
    limits: {memory: 256Mi}

monitoring:
  # These two need the Prometheus Operator.
  serviceMonitor: false
  prometheusRule: false
  # A ConfigMap with the label `grafana_dashboard`, which Grafana's sidecar loads.
  dashboard: false
  # The address of your copy of docs/runbooks.md, to which the alerts link; empty for the file of the Debian package.
  runbookUrl: ""
  # Labels by which your Prometheus selects the resources.
  labels: {}
  # A Secret with the keys `username` and `password` of a user with the role `monitor`; empty for `admin`.
  credentialsSecret: ""

# RuntimeDefault usually forbids io_uring, and the broker then uses epoll.
seccompProfile:
  type: RuntimeDefault

serviceAccount:
  # For example, the role for the object store.
  annotations: {}

clusterDomain: cluster.local
# Further labels of all pods. Those of the chart take precedence, because its selectors need them.
podLabels: {}
# The following values apply to the brokers.
# An evicted broker waits until it can be stopped, for all but the last 300 s of this period.
terminationGracePeriodSeconds: 540
priorityClassName: ""
nodeSelector: {}
tolerations: []
podAnnotations: {}
extraEnv: []
extraVolumes: []
extraVolumeMounts: []
