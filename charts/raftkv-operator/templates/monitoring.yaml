{{- $label := include "raftkv-operator.clusterLabel" . }}
{{- $separate := (.Values.monitoring).namespaces | default list }}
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
      {{- if ne $label "cluster" }}
      metricRelabelings:
        - sourceLabels: [cluster]
          targetLabel: {{ quote $label }}
          action: replace
        - regex: cluster
          action: labeldrop
      {{- end }}
{{- end }}
{{- range $namespace := prepend $separate .Release.Namespace | uniq }}
{{- if ($.Values.podMonitor).enabled }}
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ include "raftkv-operator.fullname" $ }}-members
  namespace: {{ quote $namespace }}
  labels:
    {{- toYaml (merge (include "raftkv-operator.labels" $ | fromYaml) ($.Values.podMonitor).labels) | nindent 4 }}
spec:
  {{- if not $separate }}
  namespaceSelector:
    {{- include "raftkv-operator.namespaceSelector" $ | nindent 4 }}
  {{- end }}
  selector:
    matchExpressions:
      - {key: raftkv.dev/cluster, operator: Exists}
  podMetricsEndpoints:
    - port: metrics
      {{- with ($.Values.podMonitor).interval }}
      interval: {{ . }}
      {{- end }}
      relabelings:
        - sourceLabels: [__meta_kubernetes_pod_label_raftkv_dev_cluster]
          targetLabel: {{ quote $label }}
          action: replace
        - sourceLabels: [__meta_kubernetes_pod_node_name]
          targetLabel: node
          action: replace
{{- if ($.Values.podMonitor).etcd }}
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ include "raftkv-operator.fullname" $ }}-etcd
  namespace: {{ quote $namespace }}
  labels:
    {{- toYaml (merge (include "raftkv-operator.labels" $ | fromYaml) ($.Values.podMonitor).labels) | nindent 4 }}
spec:
  {{- if not $separate }}
  namespaceSelector:
    {{- include "raftkv-operator.namespaceSelector" $ | nindent 4 }}
  {{- end }}
  selector:
    matchExpressions:
      - {key: raftkv.dev/cluster, operator: Exists}
  podMetricsEndpoints:
    - port: metrics
      {{- with ($.Values.podMonitor).interval }}
      interval: {{ . }}
      {{- end }}
      relabelings:
        - sourceLabels: [__meta_kubernetes_namespace, __meta_kubernetes_pod_label_raftkv_dev_cluster]
          separator: /
          regex: (.+)
          replacement: etcd-$1
          targetLabel: job
          action: replace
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
  name: {{ include "raftkv-operator.fullname" $ }}-backup
  namespace: {{ quote $namespace }}
  labels:
    {{- toYaml (merge (include "raftkv-operator.labels" $ | fromYaml) ($.Values.podMonitor).labels) | nindent 4 }}
spec:
  {{- if not $separate }}
  namespaceSelector:
    {{- include "raftkv-operator.namespaceSelector" $ | nindent 4 }}
  {{- end }}
  selector:
    matchExpressions:
      - {key: app.kubernetes.io/name, operator: In, values: [raftkv-archive, raftkv-follow]}
  podMetricsEndpoints:
    - port: metrics
      {{- with ($.Values.podMonitor).interval }}
      interval: {{ . }}
      {{- end }}
      relabelings:
        - sourceLabels: [__meta_kubernetes_pod_label_app_kubernetes_io_instance]
          targetLabel: {{ quote $label }}
          action: replace
{{- end }}
{{- if ($.Values.prometheusRule).enabled }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ include "raftkv-operator.fullname" $ }}
  namespace: {{ quote $namespace }}
  labels:
    {{- toYaml (merge (include "raftkv-operator.labels" $ | fromYaml) ($.Values.prometheusRule).labels) | nindent 4 }}
spec:
  {{- $alerts := $.Files.Get "files/alerts.yaml" | fromYaml }}
  {{- /*
  Without a filter, a Prometheus that does not confine rules to their namespace would fire every copy. Alerts from the
  operator's metrics have exported_namespace. They belong to the operator's copy, which alone may read those metrics.
  */}}
  {{- $only := `on (namespace, exported_namespace) label_replace(vector(1), "namespace", %q, "", "")` }}
  {{- $filter := print "and " (printf $only $namespace) }}
  {{- if eq $namespace $.Release.Namespace }}
  {{- $filter = "" }}
  {{- range without $separate $namespace }}
  {{- $filter = print $filter " unless " (printf $only .) }}
  {{- end }}
  {{- end }}
  {{- range $alerts.groups }}
  {{- range $rule := .rules }}
  {{- $_ := set . "expr" (regexReplaceAll `\bcluster\b` .expr $label) }}
  {{- $_ := set .annotations "summary" (replace "$labels.cluster" (print "$labels." $label) .annotations.summary) }}
  {{- if $separate }}
  {{- $_ := set . "expr" (printf "(%s) %s" .expr $filter) }}
  {{- end }}
  {{- with ($.Values.prometheusRule).runbookBaseURL }}
  {{- $_ := set $rule.annotations "runbook_url" (printf "%s/%s" (trimSuffix "/" .) $rule.annotations.runbook) }}
  {{- end }}
  {{- end }}
  {{- end }}
  {{- toYaml $alerts | nindent 2 }}
{{- end }}
{{- end }}
