{{- /*
A dependency adds a suffix, because the application's own Service usually has the release's name.
A long name is not truncated, because two releases could then share the same claims.
*/}}
{{- define "raftkv-cluster.fullname" -}}
{{- $name := .Values.fullnameOverride | default (ternary .Release.Name (printf "%s-%s" .Release.Name .Chart.Name) .Chart.IsRoot) }}
{{- if not (regexMatch "^[a-z]([-a-z0-9]{0,38}[a-z0-9])?$" $name) }}
{{- fail (printf "the cluster name %q must have at most 40 characters (a-z, 0-9, '-'), begin with a letter and end with a letter or digit: set fullnameOverride" $name) }}
{{- end }}
{{- $name }}
{{- end }}

{{- define "raftkv-cluster.metadata" -}}
{{- $labels := dict "app.kubernetes.io/name" .Chart.Name "app.kubernetes.io/instance" .Release.Name "app.kubernetes.io/managed-by" .Release.Service -}}
name: {{ include "raftkv-cluster.fullname" . | quote }}
namespace: {{ .Release.Namespace | quote }}
labels:
  {{- merge $labels (default dict .Values.commonLabels) | toYaml | nindent 2 }}
{{- end }}
