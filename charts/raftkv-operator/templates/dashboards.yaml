{{- if (.Values.dashboards).enabled }}
{{- range $path, $_ := .Files.Glob "files/dashboards/*.json" }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "raftkv-operator.fullname" $ }}-{{ base $path | trimSuffix ".json" }}
  namespace: {{ $.Release.Namespace }}
  labels:
    {{- toYaml (merge (include "raftkv-operator.labels" $ | fromYaml) ($.Values.dashboards).labels) | nindent 4 }}
  {{- with ($.Values.dashboards).annotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
data:
  {{ base $path }}: |-
    {{- /* The label occurs in matchers, at the end of label lists, and in legends. */}}
    {{- $renamed := printf "%s${1}" (include "raftkv-operator.clusterLabel" $) }}
    {{- regexReplaceAll `\bcluster(=|!=|\)|}})` ($.Files.Get $path) $renamed | trim | nindent 4 }}
{{- end }}
{{- end }}
