apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ include "raftkv-operator.account" . }}
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "raftkv-operator.labels" . | nindent 4 }}
  {{- if .Values.serviceAccount.annotations }}
  annotations:
    {{- toYaml .Values.serviceAccount.annotations | nindent 4 }}
  {{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ include "raftkv-operator.fullname" . }}-lease
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "raftkv-operator.labels" . | nindent 4 }}
rules:
  {{- include "raftkv-operator.leaseRules" . | nindent 2 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ include "raftkv-operator.fullname" . }}-lease
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "raftkv-operator.labels" . | nindent 4 }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: {{ include "raftkv-operator.fullname" . }}-lease
subjects:
  - kind: ServiceAccount
    name: {{ include "raftkv-operator.account" . }}
    namespace: {{ .Release.Namespace }}
{{- if .Values.namespaces }}
{{- range .Values.namespaces }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ include "raftkv-operator.fullname" $ }}
  namespace: {{ . }}
  labels:
    {{- include "raftkv-operator.labels" $ | nindent 4 }}
rules:
  {{- include "raftkv-operator.rules" $ | nindent 2 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ include "raftkv-operator.fullname" $ }}
  namespace: {{ . }}
  labels:
    {{- include "raftkv-operator.labels" $ | nindent 4 }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: {{ include "raftkv-operator.fullname" $ }}
subjects:
  - kind: ServiceAccount
    name: {{ include "raftkv-operator.account" $ }}
    namespace: {{ $.Release.Namespace }}
{{- end }}
{{- else }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ include "raftkv-operator.clustername" . }}
  labels:
    {{- include "raftkv-operator.labels" . | nindent 4 }}
rules:
  {{- include "raftkv-operator.rules" . | nindent 2 }}
  {{- if include "raftkv-operator.deletionProtection" . }}
  # For the label raftkv.dev/retained-claims. A Role never has these verbs.
  - apiGroups: [""]
    resources: [namespaces]
    verbs: [list, patch]
  {{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: {{ include "raftkv-operator.clustername" . }}
  labels:
    {{- include "raftkv-operator.labels" . | nindent 4 }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: {{ include "raftkv-operator.clustername" . }}
subjects:
  - kind: ServiceAccount
    name: {{ include "raftkv-operator.account" . }}
    namespace: {{ .Release.Namespace }}
{{- end }}
{{- if (.Values.rbac).aggregate }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ include "raftkv-operator.clustername" . }}-view
  labels:
    rbac.authorization.k8s.io/aggregate-to-view: "true"
    {{- include "raftkv-operator.labels" . | nindent 4 }}
rules:
  - apiGroups: [raftkv.dev]
    resources:
      - raftkvclusters
      - raftkvclusters/status
      - raftkvclusters/scale
      - raftkvbackups
      - raftkvbackups/status
      - raftkvbackupschedules
      - raftkvbackupschedules/status
    verbs: [get, list, watch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ include "raftkv-operator.clustername" . }}-edit
  labels:
    rbac.authorization.k8s.io/aggregate-to-edit: "true"
    rbac.authorization.k8s.io/aggregate-to-admin: "true"
    {{- include "raftkv-operator.labels" . | nindent 4 }}
rules:
  - apiGroups: [raftkv.dev]
    resources: [raftkvclusters, raftkvbackups, raftkvbackupschedules]
    verbs: [create, update, patch, delete, deletecollection]
  - apiGroups: [raftkv.dev]
    resources: [raftkvclusters/scale]
    verbs: [update, patch]
{{- end }}
