{{- with .Values.backupSchedule }}
{{- if hasKey . "cluster" }}
{{- fail "backupSchedule.cluster is always this chart's cluster: remove the value" }}
{{- end }}
apiVersion: raftkv.dev/v1alpha1
kind: RaftKVBackupSchedule
metadata:
  {{- include "raftkv-cluster.metadata" $ | nindent 2 }}
spec:
  cluster: {{ include "raftkv-cluster.fullname" $ | quote }}
  {{- toYaml . | nindent 2 }}
{{- end }}
