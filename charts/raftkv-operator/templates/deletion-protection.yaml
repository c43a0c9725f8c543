{{- if (.Values.deletionProtection).enabled }}
{{- $name := printf "%s-deletion-protection" (include "raftkv-operator.clustername" .) }}
{{- range .Files.Get "files/deletion-protection.yaml" | replace "raftkv-deletion-protection" $name | splitList "\n---" }}
{{- $object := fromYaml . }}
{{- $_ := set $object.metadata "labels" (include "raftkv-operator.labels" $ | fromYaml) }}
---
{{ toYaml $object }}
{{- end }}
{{- end }}
