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
    {{- /* The label occurs in matchers, at the end of label lists, in legends and in links. The variable keeps its name. */}}
    {{- $label := include "raftkv-operator.clusterLabel" $ }}
    {{- $renamed := printf "%s${1}" $label }}
    {{- regexReplaceAll `\bcluster(=|!=|\)|})` ($.Files.Get $path) $renamed | replace (printf "var-%s=" $label) "var-cluster=" | trim | nindent 4 }}
{{- end }}
{{- end }}
