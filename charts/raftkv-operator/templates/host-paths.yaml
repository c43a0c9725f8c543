{{- with .Values.allowedHostPaths }}
{{- $name := printf "%s-host-paths" (include "raftkv-operator.clustername" $) }}
{{- $allowed := list }}
{{- range . }}{{ $allowed = append $allowed (clean .) }}{{ end }}
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: {{ $name }}
  labels:
    {{- include "raftkv-operator.labels" $ | nindent 4 }}
spec:
  failurePolicy: Fail
  matchConstraints:
    resourceRules:
      - {operations: [CREATE, UPDATE], apiGroups: [raftkv.dev], apiVersions: ["*"], resources: [raftkvclusters]}
    {{- with $.Values.namespaces }}
    namespaceSelector:
      matchExpressions:
        - {key: kubernetes.io/metadata.name, operator: In, values: {{ toJson . }}}
    {{- end }}
  variables:
    - name: allowed
      expression: {{ toJson $allowed | quote }}
    - name: path
      expression: object.?spec.?logBuffer.?source.?hostPath.?path.orValue('')
    # An existing cluster must stay editable, or its finalizer could never be removed.
    - name: unchanged
      expression: oldObject != null && oldObject.?spec.?logBuffer.?source.?hostPath.?path.orValue('') == variables.path
  validations:
    # Subdirectories are not allowed, because a pod could replace one with a symbolic link to any other directory.
    - expression: >-
        variables.path == '' || variables.unchanged ||
        variables.allowed.exists(directory, variables.path in [directory, directory + '/'])
      reason: Forbidden
      message: {{ printf "spec.logBuffer.source.hostPath.path is not in the operator chart's allowedHostPaths. Use one of: %s" (join ", " $allowed) | quote }}
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: {{ $name }}
  labels:
    {{- include "raftkv-operator.labels" $ | nindent 4 }}
spec:
  policyName: {{ $name }}
  validationActions: [Deny]
{{- end }}
