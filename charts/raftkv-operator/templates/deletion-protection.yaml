{{- $enabled := (.Values.deletionProtection).enabled }}
{{- if kindIs "invalid" $enabled }}
{{- /* The version decides, because `helm template` does not know the server's kinds. */}}
{{- $enabled = and (not .Values.namespaces) (semverCompare ">=1.30.0-0" .Capabilities.KubeVersion.Version) }}
{{- end }}
{{- if $enabled }}
{{- $name := printf "%s-deletion-protection" (include "raftkv-operator.clustername" .) }}
{{- range .Files.Get "files/deletion-protection.yaml" | replace "raftkv-deletion-protection" $name | splitList "\n---" }}
{{- $object := fromYaml . }}
{{- $_ := set $object.metadata "labels" (merge (dict) ($object.metadata.labels | default dict) (include "raftkv-operator.labels" $ | fromYaml)) }}
{{- /*
The policy may be all that keeps the claims of a Terminating namespace, so it must survive an uninstall. It must not
survive an upgrade that disables it. Helm's uninstall ignores the case of "Keep", and its upgrade honors only "keep".
The alternative is a lookup, which fails for installers without cluster-wide permissions.
*/}}
{{- $annotations := dict "helm.sh/resource-policy" "Keep" "argocd.argoproj.io/sync-options" "Delete=false" }}
{{- if hasSuffix "-cache" $object.metadata.name }}
{{- /* This pair survives such an upgrade too. The file explains why. */}}
{{- $annotations = set $object.metadata.annotations "helm.sh/resource-policy" "keep" }}
{{- end }}
{{- $_ := set $object.metadata "annotations" $annotations }}
---
{{ toYaml $object }}
{{- end }}
{{- end }}
