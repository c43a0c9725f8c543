# Number of operator pods. Only one is active. Another takes over when the active pod exits or is unresponsive for 15
# seconds.
replicaCount: 2
podDisruptionBudget:
  # Create a PodDisruptionBudget that keeps one operator pod running during node drains. Applies only with more than one
  # replica.
  enabled: true

image:
  # Repository of the operator's image. No image is published, so push one to your own registry. With the default, every
  # Kubernetes node must have loaded the image that `make image` builds.
  repository: raftkv
  # Image tag. If empty, the chart's appVersion is used.
  tag: ""
  # Digest (`sha256:...`) that pins the operator's image, regardless of the tag. To pin the members' image, set
  # `spec.image.digest` on the cluster.
  digest: ""
  # Image pull policy: Always, IfNotPresent or Never.
  pullPolicy: IfNotPresent
# Repository of the members' image for new clusters that do not set `spec.image.repository`. Existing clusters keep
# their repository. If empty, `image.repository` is used, with a trailing `-operator` replaced by `-node`.
nodeImage: ""
# Secrets for pulling the operator's image, as in a pod.
imagePullSecrets: []

# Replaces `raftkv-operator` in the label `app.kubernetes.io/name`. Cannot be changed in an upgrade.
nameOverride: ""
# Name of the chart's objects. If empty, the release name is used.
fullnameOverride: ""
# Labels added to all of the chart's objects.
commonLabels: {}

# Namespaces that the operator manages. If empty, it manages all namespaces through a ClusterRole. Otherwise it gets
# only a Role in each listed namespace.
namespaces: []

crds:
  # Install and upgrade the CRDs with the chart. They are kept when the chart is uninstalled, because deleting them
  # would delete every cluster.
  install: true

deletionProtection:
  # Install the admission policy that protects the CRDs and namespaces with retained claims, and that enforces
  # `spec.deletionProtection`. If null, it is installed unless `namespaces` is set. Without `namespaces`, the operator
  # may then patch namespaces, to label those that hold retained claims.
  # Uninstalling the chart keeps the policy. Changing this value to false removes it.
  enabled: null

# Host directories that `spec.logBuffer.source.hostPath.path` may name, without their subdirectories. If empty, every
# directory is allowed. Existing clusters keep their paths.
allowedHostPaths: []

rbac:
  # Create two ClusterRoles that aggregate into the built-in view, edit and admin roles, so that users with those roles
  # get the same access to RaftKV resources.
  aggregate: true

serviceAccount:
  # Name of the operator's ServiceAccount. If empty, it has the same name as the chart's other objects.
  name: ""
  # Annotations of the ServiceAccount, for platforms that grant permissions through them.
  annotations: {}

# Log level of the operator: debug, info, warn or error.
logLevel: info
# Log format of the operator: json or text.
logFormat: json
# Additional command-line arguments for the operator.
extraArgs: []
# Additional environment variables for the operator, as in a container's `env`.
extraEnv: []

# Port that serves /healthz, /readyz and /metrics.
port: 8080

# User ID of the operator. Set it to null on a platform that assigns IDs per namespace. On OpenShift it is omitted
# automatically.
runAsUser: 65532
# Fields merged into the pod's security context. They override the chart's own.
podSecurityContext: {}
# Fields merged into the container's security context. They override the chart's own.
securityContext: {}

# Annotations added to the operator's pods. They can override `prometheus.io/scrape` and `prometheus.io/port`.
podAnnotations: {}
# Labels added to the operator's pods.
podLabels: {}
resources:
  # Resources reserved for the operator's container.
  requests: {cpu: 50m, memory: 128Mi}
  # Maximum resources that the operator's container may use.
  limits: {memory: 512Mi}
# PriorityClass of the operator's pods.
priorityClassName: ""
# Node selector of the operator's pods.
nodeSelector: {}
# Tolerations of the operator's pods. They take precedence over the chart's own, which evict the operator from an
# unreachable node immediately and from a node that is not ready after 30 seconds.
tolerations: []
# Affinity of the operator's pods.
affinity: {}
# Topology spread constraints of the operator's pods. A constraint without a `labelSelector` selects the operator's
# pods. If empty, the pods run on different nodes where possible.
topologySpreadConstraints: []

monitoring:
  # Label that holds a cluster's name in the PodMonitors, the alerts and the dashboards. Change it, for example to
  # `raftkv_cluster`, if Thanos or Grafana Cloud overwrites the label `cluster`.
  clusterLabel: cluster
  # Namespaces that each get their own PodMonitors and PrometheusRule, as OpenShift requires. The operator's namespace
  # is then included. If empty, one set in the operator's namespace covers all managed namespaces.
  namespaces: []
podMonitor:
  # Scrape the operator, the members of all clusters that it manages, and their archive and follower pods. Requires the
  # Prometheus Operator's CRDs.
  enabled: false
  # Scrape interval. If empty, the default interval of Prometheus applies.
  interval: ""
  # Labels that your Prometheus uses to select the PodMonitor.
  labels: {}
  # Scrape the members a second time, with each cluster as a job named `etcd-NAMESPACE/CLUSTER`. Use this for alerts and
  # dashboards that were written for etcd, such as the etcd mixin.
  etcd: false
prometheusRule:
  # Install the alerts that docs/alerts.md describes. Requires the Prometheus Operator's CRDs.
  enabled: false
  # Labels that your Prometheus uses to select the PrometheusRule.
  labels: {}
  # Address at which your team browses this repository, for example `https://git.example/team/raftkv/blob/main`. If set,
  # each alert gets the annotation `runbook_url`.
  runbookBaseURL: ""

dashboards:
  # Create a ConfigMap for each Grafana dashboard. Grafana's sidecar discovers them by label.
  enabled: false
  # Labels that the sidecar uses to select the ConfigMaps.
  labels: {grafana_dashboard: "1"}
  # Annotations of the ConfigMaps, for example to set the Grafana folder.
  annotations: {}

networkPolicy:
  # Create a NetworkPolicy that allows ingress to the operator only on the port of /healthz and /metrics. Egress is not
  # restricted.
  enabled: false
  # Sources that may connect, as in a NetworkPolicy's `from` list. If empty, every source is allowed.
  from: []
