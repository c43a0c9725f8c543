{{- /* `helm test`: checks the operator's health at its pod's address. */}}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ include "raftkv-operator.fullname" . }}-test
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "raftkv-operator.labels" . | nindent 4 }}
  annotations:
    helm.sh/hook: test
    helm.sh/hook-weight: "-1"
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ include "raftkv-operator.fullname" . }}-test
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "raftkv-operator.labels" . | nindent 4 }}
  annotations:
    helm.sh/hook: test
    helm.sh/hook-weight: "-1"
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
rules:
  - apiGroups: [""]
    resources: [pods]
    verbs: [list]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ include "raftkv-operator.fullname" . }}-test
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "raftkv-operator.labels" . | nindent 4 }}
  annotations:
    helm.sh/hook: test
    helm.sh/hook-weight: "-1"
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: {{ include "raftkv-operator.fullname" . }}-test
subjects:
  - kind: ServiceAccount
    name: {{ include "raftkv-operator.fullname" . }}-test
    namespace: {{ .Release.Namespace }}
---
apiVersion: v1
kind: Pod
metadata:
  name: {{ include "raftkv-operator.fullname" . }}-test
  namespace: {{ .Release.Namespace }}
  labels:
    {{- /* These labels must not match the operator's selector. */}}
    app.kubernetes.io/name: {{ include "raftkv-operator.name" . }}-test
  annotations:
    helm.sh/hook: test
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  restartPolicy: Never
  serviceAccountName: {{ include "raftkv-operator.fullname" . }}-test
  {{- with .Values.imagePullSecrets }}
  imagePullSecrets:
    {{- toYaml . | nindent 4 }}
  {{- end }}
  securityContext:
    {{- include "raftkv-operator.podSecurityContext" . | nindent 4 }}
  containers:
    - name: test
      image: {{ include "raftkv-operator.image" . | quote }}
      imagePullPolicy: {{ .Values.image.pullPolicy }}
      args:
        - operator
        - --check=app.kubernetes.io/name={{ include "raftkv-operator.name" . }},app.kubernetes.io/instance={{ .Release.Name }}
        - --namespace={{ .Release.Namespace }}
      resources:
        requests: {cpu: 50m, memory: 128Mi}
      securityContext:
        {{- include "raftkv-operator.securityContext" . | nindent 8 }}
  {{- with .Values.nodeSelector }}
  nodeSelector:
    {{- toYaml . | nindent 4 }}
  {{- end }}
  {{- with .Values.tolerations }}
  tolerations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
