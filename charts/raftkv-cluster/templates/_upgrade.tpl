{{- /*
Fails an upgrade that would delete the release's cluster or schedule. The API server cannot tell such a deletion from an
intended one, and Helm only logs a refusal. Lookups find nothing in `helm template`, so Argo CD has no such check.
*/}}
{{- define "raftkv-cluster.checkUpgrade" -}}
{{- $name := include "raftkv-cluster.fullname" . }}
{{- $keepValues := "pass --reuse-values or your complete values file" }}
{{- range include "raftkv-cluster.existing" (list . "RaftKVCluster") | fromJsonArray }}
{{- if ne .name $name }}
{{- fail (printf "this upgrade would delete the cluster %s and create the empty cluster %s: %s, with fullnameOverride=%s. To replace the cluster on purpose, first run: kubectl delete rkv/%s -n %s" .name $name $keepValues .name .name $.Release.Namespace) }}
{{- end }}
{{- end }}
{{- if not .Values.backupSchedule }}
{{- range include "raftkv-cluster.existing" (list . "RaftKVBackupSchedule") | fromJsonArray }}
{{- $problem := printf "this upgrade would delete the backup schedule %s: %s. To remove the schedule on purpose, first" .name $keepValues }}
{{- if eq .protection "enabled" }}
{{- fail (printf "%s run: kubectl label --overwrite rkvbs/%s -n %s raftkv.dev/deletion-protection=disabled" $problem .name $.Release.Namespace) }}
{{- else if not (or .suspend (eq .protection "disabled")) }}
{{- fail (printf "%s upgrade with backupSchedule.suspend=true" $problem) }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}

{{- /* Lists this chart's live objects of one kind as JSON. The labels distinguish two aliases in one release. */}}
{{- define "raftkv-cluster.existing" -}}
{{- $root := first . }}
{{- $kind := last . }}
{{- $found := list }}
{{- /* The backup CRDs are optional, and the lookup of an unknown kind is an error. */}}
{{- if $root.Capabilities.APIVersions.Has (printf "raftkv.dev/v1alpha1/%s" $kind) }}
{{- range (lookup "raftkv.dev/v1alpha1" $kind $root.Release.Namespace "").items }}
{{- $labels := default dict .metadata.labels }}
{{- $release := get (default dict .metadata.annotations) "meta.helm.sh/release-name" }}
{{- if and (eq $release $root.Release.Name) (eq (get $labels "app.kubernetes.io/name") $root.Chart.Name) (not .metadata.deletionTimestamp) }}
{{- $found = append $found (dict "name" .metadata.name "suspend" .spec.suspend "protection" (get $labels "raftkv.dev/deletion-protection")) }}
{{- end }}
{{- end }}
{{- end }}
{{- toJson $found }}
{{- end }}
