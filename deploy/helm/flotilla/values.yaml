# Values of the chart. docs/operations/docker-and-kubernetes.md says how to install it.

# The names of all objects begin with the name of the release, which suits a chart that is installed alone. In a parent
# chart, set one of these two before the first installation. An installed cluster cannot be renamed.
# The names begin with RELEASE-nameOverride.
nameOverride: ""
# The names begin with this.
fullnameOverride: ""

image:
  # The name of your own image, such as registry.example.com/flotilla.
  repository: flotilla
  # By default the version of the chart.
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

# Settings of docs/reference/configuration.md, nested or with dots in their keys. They override settingsFile, but the two defaults
# below do not. The chart itself sets node.name and the addresses.
# It writes secret settings, such as session.secrets, into a Secret.
# Put identifiers such as auth.audience in quotes: Helm rounds long numbers, and reads 0123 as an octal number.
#   apps: push      for a backend that uses HTTP
#   apps: gateway   for workers that you deploy yourself
#   presence: {rooms: ["user:*"], notify: webhook}      for who is online: docs/operations/docker-and-kubernetes.md#presence
#   webhook: {url: "http://shop/flotilla"}              the chart generates its secret
#   cluster: {rebalance_after: 1m}                      moves clients to new and restarted pods: docs/operations/cluster-management.md#rebalancing
settings:
  # Until all load balancers know that the node is stopping.
  drain_delay: 5s
  log.format: json

# Arguments of the program.
args: []

# More than drain_delay and drain_timeout together.
terminationGracePeriodSeconds: 45

# cluster.secret and admin.token. `helm install` generates them if you give none, and `helm upgrade` keeps them.
# A change of clusterSecret takes two upgrades: docs/operations/docker-and-kubernetes.md#change-a-secret
clusterSecret: ""
adminToken: ""
# Or name a Secret of your own, with the keys in docs/operations/docker-and-kubernetes.md#secrets. Argo CD and `helm template` generate none.
existingSecret: ""

# The HTTP API for backends, beside any application. `apps: push` switches it on, too.
push:
  enabled: false

# Your application for Node.js or Python. The nodes then run the application gateway.
workers:
  enabled: false
  image:
    repository: ""
    tag: ""
    pullPolicy: IfNotPresent
  replicas: 3
  # Recreate ends the old pods before it starts new ones, as an application for one process needs.
  strategy: RollingUpdate
  command: []
  args: []
  # The port of its own HTTP server, if it has pages. The Ingress sends all other paths there.
  port: null
  # With gateway.placement single, the emits of a standby reach no client. Choose `cluster` if standbys take jobs from a queue.
  standbyEmits: ""
  # PreferSameNode links a worker to a node on its own machine, if there is one. It needs Kubernetes 1.34.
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
  # A worker is ready only after its first link to a node.
  linkProbe:
    enabled: false
    # For an image without `cat`: a command that succeeds if /run/flotilla/ready exists.
    command: []
  # Kubernetes evicts one ready worker at a time. Leave it off if you have your own: a pod with two budgets cannot be evicted.
  disruptionBudget:
    enabled: false
  # The workers run on different machines, if there are enough.
  spread:
    enabled: false
  # With `port` and RollingUpdate, a stopping pod serves requests for this long before it gets SIGTERM. 0 disables the delay.
  preStopSeconds: 5
  # The time after SIGTERM, which must exceed FLOTILLA_WORKER_DRAIN_TIMEOUT. The chart adds preStopSeconds to it.
  terminationGracePeriodSeconds: 30
  # These two are merged over the chart's own: user 1000, without privileges.
  podSecurityContext: {}
  securityContext: {}
  podAnnotations: {}
  podLabels: {}
  nodeSelector: {}
  tolerations: []
  affinity: {}
  priorityClassName: ""
  serviceAccountName: ""

# For a Rust program with HTTP routes of its own.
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
  # Further fields of the rule for Socket.IO, such as timeouts, filters or sessionPersistence.
  rule: {}

# Further objects of the release, such as a NetworkPolicy. The chart creates them as they are written.
extraObjects: []

# Secrets with tls.crt and tls.key, as cert-manager writes them. Nodes read a renewed one without a restart.
tls:
  # listen.tls: for clients, workers and push.
  clients:
    secretName: ""
    # The chart's workers trust ca.crt of this Secret.
    privateCa: false
  # cluster.tls, in place of the cluster's secret. It also needs ca.crt.
  nodes:
    secretName: ""

storage:
  # Installed volumes keep their size: docs/operations/docker-and-kubernetes.md#enlarge-the-volumes
  size: 2Gi
  # By default the storage class of the Kubernetes cluster.
  className: ""

resources:
  requests:
    cpu: 500m
    memory: 1Gi
  # Packets that wait for clients take up to 1 GiB (outbox.max_total_bytes). Add 1Gi for a recovery window of 256 MiB.
  limits:
    memory: 2Gi

# For the pods of the nodes. A variable in extraEnv replaces the chart's own of that name.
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
# These two are merged over the chart's own: user 10001, without privileges.
podSecurityContext: {}
securityContext: {}

# These two need the Prometheus Operator. Give them the labels by which your Prometheus selects monitors and rules.
# For kube-prometheus-stack, that is `release` with the name of its release.
serviceMonitor:
  enabled: false
  # The label `job` of the metrics. Each cluster needs its own.
  job: flotilla
  labels: {}
prometheusRule:
  enabled: false
  # By default those of serviceMonitor.
  labels: {}

# A ConfigMap with the dashboards, for the sidecar of Grafana's chart. Enable it in only one release per Grafana.
dashboards:
  enabled: false
  # The labels that the sidecar selects. By default {grafana_dashboard: "1"}.
  labels: {}
  annotations: {}
  # The namespace that the sidecar watches. By default that of the release.
  namespace: ""
