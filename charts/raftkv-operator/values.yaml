# Operators; only one acts, the others take over when it ends or is silent for 15 seconds.
replicaCount: 2
podDisruptionBudget:
  # With several operators: keep one while hosts are drained.
  enabled: true

image:
  # The operator's image in a registry of yours: none is published. Left as it is, the hosts must have loaded what
  # `make image` has built.
  repository: raftkv
  # Empty: the chart's appVersion.
  tag: ""
  # sha256:...: this very image, whatever the tag names. Clusters have spec.image.digest for theirs.
  digest: ""
  # Always, IfNotPresent or Never.
  pullPolicy: IfNotPresent
# Repository of the members' image in clusters that are made from now on and name none themselves; those that are there keep
# theirs. Empty: the operator's, with -node in the place of -operator.
nodeImage: ""
# Secrets to pull the operator's image with, as in a pod.
imagePullSecrets: []

# In the place of raftkv-operator in the label app.kubernetes.io/name. Cannot be changed by an upgrade.
nameOverride: ""
# Name of the chart's objects. Empty: the release's name.
fullnameOverride: ""
# Labels of all objects, beside the chart's own.
commonLabels: {}

# Namespaces to look after; empty: all, by a ClusterRole. With names, the operator gets a Role in each and no more.
namespaces: []

crds:
  # Install and upgrade the CRD with the chart. It is kept when the chart is uninstalled, since deleting it would delete
  # every cluster.
  install: true

rbac:
  # Let those who may view, edit or administer a namespace do so with its RaftKV clusters: two ClusterRoles that
  # Kubernetes adds to its own.
  aggregate: true

serviceAccount:
  # Empty: the name of the other objects.
  name: ""
  # For platforms that read rights from there.
  annotations: {}

# debug, info, warn or error.
logLevel: info
# json or text.
logFormat: json
# More arguments of the operator.
extraArgs: []
# More environment variables of the operator, as in a container's env.
extraEnv: []

# Port of /healthz, /readyz and /metrics.
port: 8080

# The operator's user id. null leaves it out, for a platform that assigns one to the namespace; on OpenShift it is left
# out by itself.
runAsUser: 65532
# Added to the security context of the pod, and in the place of what the chart says there.
podSecurityContext: {}
# The same for the container.
securityContext: {}

# Of the operator's pod, beside prometheus.io/scrape and prometheus.io/port or in their place.
podAnnotations: {}
# Of the operator's pod.
podLabels: {}
resources:
  # What is kept free for it.
  requests: {cpu: 50m, memory: 128Mi}
  # What it may use at most.
  limits: {memory: 512Mi}
# As in a pod.
priorityClassName: ""
# As in a pod.
nodeSelector: {}
# As in a pod. They take precedence over the chart's own, which evict the operator from an unreachable node at once and
# from a node that is not ready after 30 seconds.
tolerations: []
# As in a pod.
affinity: {}
# As in a pod; without a labelSelector the operator's own pods are meant. Empty: on different hosts where possible.
topologySpreadConstraints: []

podMonitor:
  # Scrape the operator, the members of all clusters that it looks after, and what archives or follows beside them. Needs
  # the CRDs of the Prometheus operator.
  enabled: false
  # Empty: as Prometheus does elsewhere.
  interval: ""
  # Labels by which your Prometheus finds it.
  labels: {}
  # Scrape the members once more, for alerts and dashboards that were made for etcd, such as its own mixin: each cluster
  # as a job named etcd-NAMESPACE/CLUSTER.
  etcd: false
prometheusRule:
  # Bring the alerts of docs/alerts.md. Needs the CRDs of the Prometheus operator.
  enabled: false
  # Labels by which your Prometheus finds it.
  labels: {}

dashboards:
  # A ConfigMap for each dashboard, which Grafana's sidecar finds by its label.
  enabled: false
  # Labels by which the sidecar finds them.
  labels: {grafana_dashboard: "1"}
  # Such as the folder in which they are shown.
  annotations: {}

networkPolicy:
  # Let nobody in but to /healthz and /metrics. What the operator itself may reach is not limited.
  enabled: false
  # Who may come in, as in a NetworkPolicy's from; empty: everybody.
  from: []
