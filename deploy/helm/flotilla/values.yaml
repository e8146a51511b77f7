# Values of the chart. docs/operations/docker-and-kubernetes.md says how to install it.

# By default, all object names begin with the release name, which suits a chart that is installed alone. In a parent
# chart, set one of the next two values before the first installation. An installed cluster cannot be renamed.
# If set, object names begin with RELEASE-nameOverride.
nameOverride: ""
# If set, object names begin with this value.
fullnameOverride: ""

image:
  # The name of your own image, such as registry.example.com/flotilla.
  repository: flotilla
  # Defaults to the chart's version.
  tag: ""
  pullPolicy: IfNotPresent
# For the nodes and the workers: [{name: registry}]
imagePullSecrets: []

# The number of nodes.
replicas: 3
# How many of them vote: 3 or 5 (cluster.bootstrap_expect). If there are fewer nodes, all vote.
voters: 3

# The content of your project's settings file: --set-file settingsFile=flotilla/settings.toml
settingsFile: ""

# Node settings (docs/reference/configuration.md), nested or with dotted keys. They override settingsFile, except for the two
# defaults below. The chart itself sets node.name and the addresses.
# It writes secret settings, such as session.secrets, into a Secret.
# Put identifiers such as auth.audience in quotes: Helm rounds long numbers, and reads 0123 as an octal number.
#   apps: push      for a backend that uses HTTP
#   apps: gateway   for workers that you deploy yourself
#   presence: {rooms: ["user:*"], notify: webhook}      for who is online: docs/operations/docker-and-kubernetes.md#presence
#   webhook: {url: "http://shop/flotilla"}              the chart generates its secret
#   cluster: {rebalance_after: 1m}                      moves clients to new and restarted pods: docs/operations/cluster-management.md#rebalancing
settings:
  # Gives all load balancers time to notice that the node is stopping.
  drain_delay: 5s
  log.format: json

# Command-line arguments for the node binary.
args: []

# Must exceed the sum of drain_delay and drain_timeout.
terminationGracePeriodSeconds: 45

# cluster.secret and admin.token. `helm install` generates them if you give none, and `helm upgrade` keeps them.
# A change of clusterSecret takes two upgrades: docs/operations/docker-and-kubernetes.md#change-a-secret
clusterSecret: ""
adminToken: ""
# Alternatively, name your own Secret, with the keys listed in docs/operations/docker-and-kubernetes.md#secrets.
# The chart cannot generate secrets under Argo CD or `helm template`.
existingSecret: ""

# Enables the HTTP API for backends, alongside any other application. `apps: push` also enables it.
push:
  enabled: false

# Runs your Node.js or Python application as workers. The nodes then run the built-in `gateway` application.
workers:
  enabled: false
  image:
    repository: ""
    tag: ""
    pullPolicy: IfNotPresent
  replicas: 3
  # Use Recreate for a single-process application, so that the old pods stop before the new ones start.
  strategy: RollingUpdate
  command: []
  args: []
  # The port of the application's own HTTP server, if it has one. The Ingress sends all paths except Socket.IO's there.
  port: null
  # With gateway.placement single, the emits of a standby reach no client. Choose `cluster` if standbys take jobs from a queue.
  standbyEmits: ""
  # PreferSameNode connects a worker to a Flotilla node on the same machine, if there is one. It needs Kubernetes 1.34.
  trafficDistribution: ""
  extraEnv: []
  extraEnvFrom: []
  extraVolumes: []
  extraVolumeMounts: []
  resources: {}
  # By default, a check that `port` is open. With gateway.placement single, standbys must pass it, too.
  readinessProbe: {}
  # Kubernetes restarts a worker that fails this probe: {httpGet: {path: /health, port: http}}
  # It must not depend on the nodes, or their outage would restart every worker.
  livenessProbe: {}
  # If enabled, a worker's pod becomes ready only after the worker has connected to a node.
  linkProbe:
    enabled: false
    # For an image without `cat`: a command that succeeds if /run/flotilla/ready exists.
    command: []
  # If enabled, Kubernetes evicts only one ready worker at a time. Leave it off if you have your own PodDisruptionBudget,
  # because a pod with two budgets cannot be evicted.
  disruptionBudget:
    enabled: false
  # If enabled, the workers run on different machines, provided that there are enough machines.
  spread:
    enabled: false
  # With `port` and RollingUpdate, a stopping pod serves requests for this long before it gets SIGTERM. 0 disables the delay.
  preStopSeconds: 5
  # The time that a worker gets after SIGTERM, which must exceed FLOTILLA_WORKER_DRAIN_TIMEOUT. The chart adds preStopSeconds to it.
  terminationGracePeriodSeconds: 30
  # The next two values are merged over the chart's defaults: user 1000, without privileges.
  podSecurityContext: {}
  securityContext: {}
  podAnnotations: {}
  podLabels: {}
  nodeSelector: {}
  tolerations: []
  affinity: {}
  priorityClassName: ""
  serviceAccountName: ""

# For a Rust application that serves its own HTTP routes.
program:
  # The Ingress or the HTTPRoute also sends these path prefixes to the nodes: [/], or [/api, /login]
  paths: []

# The Service for clients.
service:
  type: ClusterIP
  # By default 80, or 443 with tls.clients.
  port: null
  # Some Gateways pass WebSockets only with kubernetes.io/ws, or with kubernetes.io/wss for tls.clients.
  appProtocol: ""
  annotations: {}

ingress:
  enabled: false
  host: ""
  className: ""
  # A Secret with the certificate for `host`.
  tlsSecretName: ""
  pathType: Prefix
  annotations: {}

# An HTTPRoute of the Gateway API, with the same paths as the Ingress.
httpRoute:
  enabled: false
  # Your Gateway: [{name: public, namespace: gateways}]
  parentRefs: []
  hostnames: []
  annotations: {}
  # Additional fields of the rule for Socket.IO, such as timeouts, filters or sessionPersistence.
  rule: {}

# Additional objects for the release, such as a NetworkPolicy. The chart creates them as they are written.
extraObjects: []

# Secrets with tls.crt and tls.key, as cert-manager writes them. Nodes load a renewed certificate without a restart.
tls:
  # listen.tls: for clients, workers and the HTTP API.
  clients:
    secretName: ""
    # If true, the chart's workers trust the ca.crt in this Secret.
    privateCa: false
  # cluster.tls, which replaces the cluster secret. This Secret also needs ca.crt.
  nodes:
    secretName: ""

storage:
  # Installed volumes keep their size: docs/operations/docker-and-kubernetes.md#enlarge-the-volumes
  size: 2Gi
  # Defaults to the Kubernetes cluster's default storage class.
  className: ""

resources:
  requests:
    cpu: 500m
    memory: 1Gi
  # Packets that wait for clients take up to 1 GiB (outbox.max_total_bytes). Add 1Gi for a recovery window of 256 MiB.
  limits:
    memory: 2Gi

# These values apply to the nodes' pods. An entry in extraEnv replaces the chart's environment variable of the same name.
extraEnv: []
extraVolumes: []
extraVolumeMounts: []
podAnnotations: {}
podLabels: {}
nodeSelector: {}
tolerations: []
affinity: {}
# By default, the nodes spread over machines if there are enough.
topologySpreadConstraints: []
priorityClassName: ""
serviceAccountName: ""
# The next two values are merged over the chart's defaults: user 10001, without privileges.
podSecurityContext: {}
securityContext: {}

# serviceMonitor and prometheusRule need the Prometheus Operator. Give them the labels by which your Prometheus selects monitors and rules.
# For kube-prometheus-stack, set the label `release` to that chart's release name.
serviceMonitor:
  enabled: false
  # The label `job` of the metrics. Each cluster needs its own.
  job: flotilla
  labels: {}
prometheusRule:
  enabled: false
  # Defaults to serviceMonitor.labels.
  labels: {}

# A ConfigMap with the dashboards, for the sidecar of Grafana's chart. Enable it in only one release per Grafana.
dashboards:
  enabled: false
  # The labels that the sidecar selects. By default {grafana_dashboard: "1"}.
  labels: {}
  annotations: {}
  # The namespace that the sidecar watches. Defaults to the release's namespace.
  namespace: ""
