apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ include "raftkv-operator.fullname" . }}
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "raftkv-operator.labels" . | nindent 4 }}
spec:
  replicas: {{ include "raftkv-operator.replicas" . }}
  # Recreate would wait forever for a pod on a dead host.
  strategy:
    type: RollingUpdate
    rollingUpdate: {maxSurge: 1, maxUnavailable: 50%}
  selector:
    matchLabels:
      {{- include "raftkv-operator.selector" . | nindent 6 }}
  template:
    metadata:
      labels:
        {{- toYaml (merge (include "raftkv-operator.selector" . | fromYaml) (default dict .Values.podLabels) (default dict .Values.commonLabels)) | nindent 8 }}
      annotations:
        {{- $scrape := dict "prometheus.io/scrape" "true" "prometheus.io/port" (toString .Values.port) }}
        {{- toYaml (merge (deepCopy .Values.podAnnotations) $scrape) | nindent 8 }}
    spec:
      serviceAccountName: {{ include "raftkv-operator.account" . }}
      {{- with .Values.imagePullSecrets }}
      imagePullSecrets:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.priorityClassName }}
      priorityClassName: {{ . }}
      {{- end }}
      securityContext:
        {{- include "raftkv-operator.podSecurityContext" . | nindent 8 }}
      containers:
        - name: operator
          image: {{ include "raftkv-operator.image" . | quote }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          args:
            - operator
            - --listen=$(POD_IP):{{ .Values.port }}
            - --log-level={{ .Values.logLevel }}
            - --log-format={{ .Values.logFormat }}
            {{- range .Values.namespaces }}
            - --namespace={{ . }}
            {{- end }}
            {{- with .Values.extraArgs }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          env:
            - name: POD_IP
              valueFrom:
                fieldRef:
                  fieldPath: status.podIP
            # A variable is used because an older image would reject an unknown argument.
            - name: RAFTKV_OPERATOR_LEASE
              value: {{ .Release.Namespace }}/{{ include "raftkv-operator.fullname" . }}
            # The NetworkPolicy of a cluster admits these pods.
            - name: RAFTKV_OPERATOR_PODS
              value: {{ .Release.Namespace }}/app.kubernetes.io/name={{ include "raftkv-operator.name" . }},app.kubernetes.io/instance={{ .Release.Name }}
            - name: RAFTKV_NODE_IMAGE
              value: {{ .Values.nodeImage | default (regexReplaceAll "-operator$" .Values.image.repository "-node") | quote }}
            {{- with .Values.extraEnv }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          ports:
            - name: http
              containerPort: {{ .Values.port }}
          livenessProbe:
            httpGet:
              path: /healthz
              port: {{ .Values.port }}
            periodSeconds: 20
            timeoutSeconds: 5
          readinessProbe:
            httpGet:
              path: /readyz
              port: {{ .Values.port }}
            periodSeconds: 5
            timeoutSeconds: 5
          resources:
            {{- toYaml .Values.resources | nindent 12 }}
          securityContext:
            {{- include "raftkv-operator.securityContext" . | nindent 12 }}
      {{- with .Values.nodeSelector }}
      nodeSelector:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      tolerations:
        {{- with .Values.tolerations }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
        # Kubernetes would wait 5 minutes before it replaces a pod on a failed node. The first matching entry applies.
        - {key: node.kubernetes.io/unreachable, operator: Exists, effect: NoExecute, tolerationSeconds: 0}
        - {key: node.kubernetes.io/not-ready, operator: Exists, effect: NoExecute, tolerationSeconds: 30}
      {{- with .Values.affinity }}
      affinity:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- $apart := dict "maxSkew" 1 "topologyKey" "kubernetes.io/hostname" "whenUnsatisfiable" "ScheduleAnyway" }}
      {{- with default (list $apart) .Values.topologySpreadConstraints }}
      topologySpreadConstraints:
        {{- $mine := dict "labelSelector" (dict "matchLabels" (include "raftkv-operator.selector" $ | fromYaml)) }}
        {{- range . }}
        {{- toYaml (list (merge (deepCopy .) $mine)) | nindent 8 }}
        {{- end }}
      {{- end }}
