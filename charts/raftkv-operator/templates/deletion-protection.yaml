{{- $enabled := include "raftkv-operator.deletionProtection" . }}
{{- $name := printf "%s-deletion-protection" (include "raftkv-operator.clustername" .) }}
{{- $inert := list }}
{{- range .Files.Get "files/deletion-protection.yaml" | replace "raftkv-deletion-protection" $name | splitList "\n---" }}
{{- $object := fromYaml . }}
{{- $_ := set $object.metadata "labels" (merge $object.metadata.labels (include "raftkv-operator.labels" $ | fromYaml)) }}
{{- if hasSuffix "-cache" $object.metadata.name }}
{{- $inert = append $inert $object }}
{{- else if $enabled }}
{{- /*
The policy may be all that keeps the claims of a Terminating namespace, so it must survive an uninstall. It must not
survive an upgrade that disables it. Helm's uninstall ignores the case of "Keep", and its upgrade honors only "keep".
*/}}
{{- $_ := set $object.metadata "annotations" (dict "helm.sh/resource-policy" "Keep" "argocd.argoproj.io/sync-options" "Delete=false") }}
---
{{ toYaml $object }}
{{- end }}
{{- end }}

{{- /*
Two policies of 0.9.0 have parameters, and can outlive their release. A hook of the same name replaces each of them, and
is then deleted. An update would not suffice, because Helm removes no field from an object that it adopts.
The installer of a release that is limited to namespaces may not be allowed to read policies.
*/}}
{{- if or $enabled (not .Values.namespaces) }}
{{- range $suffix := list "cache" "namespaces" }}
{{- $old := printf "%s-%s" $name $suffix }}
{{- $hasParameters := ((lookup "admissionregistration.k8s.io/v1" "ValidatingAdmissionPolicy" "" $old).spec).paramKind }}
{{- /* Argo CD runs hooks, but renders charts without lookups. It updates the other policy by itself. */}}
{{- if or $hasParameters (and $enabled (eq $suffix "cache")) }}
{{- range $inert }}
{{- $_ := set .metadata "annotations" (dict "helm.sh/hook" "pre-install,pre-upgrade" "helm.sh/hook-delete-policy" "before-hook-creation,hook-succeeded") }}
---
{{ toYaml . | replace (printf "%s-cache" $name) $old }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}
