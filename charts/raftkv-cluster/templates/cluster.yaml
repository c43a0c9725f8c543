{{- $_ := required (printf "spec.version is required: set it to the RaftKV version that the members run, for example %s" .Chart.Version) .Values.spec.version -}}
apiVersion: raftkv.dev/v1alpha1
kind: RaftKVCluster
metadata:
  {{- include "raftkv-cluster.metadata" . | nindent 2 }}
  {{- with .Values.annotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  {{- toYaml .Values.spec | nindent 2 }}
