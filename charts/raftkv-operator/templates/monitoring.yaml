{{- if (.Values.podMonitor).enabled }}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ include "raftkv-operator.fullname" . }}
  namespace: {{ .Release.Namespace }}
  labels:
    {{- toYaml (merge (include "raftkv-operator.labels" . | fromYaml) (.Values.podMonitor).labels) | nindent 4 }}
spec:
  selector:
    matchLabels:
      {{- include "raftkv-operator.selector" . | nindent 6 }}
  podMetricsEndpoints:
    - port: http
      {{- with (.Values.podMonitor).interval }}
      interval: {{ . }}
      {{- end }}
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ include "raftkv-operator.fullname" . }}-members
  namespace: {{ .Release.Namespace }}
  labels:
    {{- toYaml (merge (include "raftkv-operator.labels" . | fromYaml) (.Values.podMonitor).labels) | nindent 4 }}
spec:
  namespaceSelector:
    {{- include "raftkv-operator.namespaceSelector" . | nindent 4 }}
  selector:
    matchExpressions:
      - {key: raftkv.dev/cluster, operator: Exists}
  podMetricsEndpoints:
    - port: metrics
      {{- with (.Values.podMonitor).interval }}
      interval: {{ . }}
      {{- end }}
      relabelings:
        - sourceLabels: [__meta_kubernetes_pod_label_raftkv_dev_cluster]
          targetLabel: cluster
        - sourceLabels: [__meta_kubernetes_pod_node_name]
          targetLabel: node
{{- if (.Values.podMonitor).etcd }}
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ include "raftkv-operator.fullname" . }}-etcd
  namespace: {{ .Release.Namespace }}
  labels:
    {{- toYaml (merge (include "raftkv-operator.labels" . | fromYaml) (.Values.podMonitor).labels) | nindent 4 }}
spec:
  namespaceSelector:
    {{- include "raftkv-operator.namespaceSelector" . | nindent 4 }}
  selector:
    matchExpressions:
      - {key: raftkv.dev/cluster, operator: Exists}
  podMetricsEndpoints:
    - port: metrics
      {{- with (.Values.podMonitor).interval }}
      interval: {{ . }}
      {{- end }}
      relabelings:
        - sourceLabels: [__meta_kubernetes_namespace, __meta_kubernetes_pod_label_raftkv_dev_cluster]
          separator: /
          regex: (.+)
          replacement: etcd-$1
          targetLabel: job
        - regex: namespace|pod|container|endpoint
          action: labeldrop
      metricRelabelings:
        - sourceLabels: [__name__]
          regex: (raftkv|adr|raft)_.+
          action: drop
{{- end }}
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ include "raftkv-operator.fullname" . }}-backup
  namespace: {{ .Release.Namespace }}
  labels:
    {{- toYaml (merge (include "raftkv-operator.labels" . | fromYaml) (.Values.podMonitor).labels) | nindent 4 }}
spec:
  namespaceSelector:
    {{- include "raftkv-operator.namespaceSelector" . | nindent 4 }}
  selector:
    matchExpressions:
      - {key: app.kubernetes.io/name, operator: In, values: [raftkv-archive, raftkv-follow]}
  podMetricsEndpoints:
    - port: metrics
      {{- with (.Values.podMonitor).interval }}
      interval: {{ . }}
      {{- end }}
      relabelings:
        - sourceLabels: [__meta_kubernetes_pod_label_app_kubernetes_io_instance]
          targetLabel: cluster
{{- end }}
{{- if (.Values.prometheusRule).enabled }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ include "raftkv-operator.fullname" . }}
  namespace: {{ .Release.Namespace }}
  labels:
    {{- toYaml (merge (include "raftkv-operator.labels" . | fromYaml) (.Values.prometheusRule).labels) | nindent 4 }}
spec:
  {{- $alerts := .Files.Get "files/alerts.yaml" | fromYaml }}
  {{- with $base := (.Values.prometheusRule).runbookBaseURL }}
  {{- range $alerts.groups }}
  {{- range .rules }}
  {{- if .alert }}
  {{- $_ := set .annotations "runbook_url" (printf "%s/%s" (trimSuffix "/" $base) .annotations.runbook) }}
  {{- end }}
  {{- end }}
  {{- end }}
  {{- end }}
  {{- toYaml $alerts | nindent 2 }}
{{- end }}
