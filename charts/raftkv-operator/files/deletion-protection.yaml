# Rejects accidental deletions. Requires Kubernetes 1.30 or later. See docs/accidental-deletion.md.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: raftkv-deletion-protection
  labels: {raftkv.dev/policy: deletion-protection}
spec:
  # The rules match every Secret, claim and namespace, so an error in the policy must not reject the request.
  failurePolicy: Ignore
  matchConstraints:
    resourceRules:
      - {operations: [DELETE], apiGroups: [raftkv.dev], apiVersions: ["*"], resources: [raftkvclusters]}
      - {operations: [DELETE], apiGroups: [""], apiVersions: ["*"], resources: [persistentvolumeclaims, secrets, namespaces]}
      # Deleting a CRD deletes its objects without admission.
      - {operations: [DELETE], apiGroups: [apiextensions.k8s.io], apiVersions: ["*"], resources: [customresourcedefinitions]}
  matchConditions:
    # The garbage collector deletes a credential Secret only after its cluster and all of its claims are gone.
    - name: not-an-unused-secret
      expression: >-
        request.resource.resource != 'secrets' ||
        request.userInfo.username != 'system:serviceaccount:kube-system:generic-garbage-collector'
  variables:
    - name: label
      expression: oldObject.metadata.?labels[?'raftkv.dev/deletion-protection'].orValue('')
    - name: ownCRD
      expression: request.resource.resource == 'customresourcedefinitions' && oldObject.spec.group == 'raftkv.dev'
  validations:
    - expression: request.resource.resource != 'raftkvclusters' || !oldObject.?spec.?deletionProtection.orValue(false)
      reason: Forbidden
      message: >-
        this cluster is protected from deletion. If its namespace is being deleted, first set the reclaim policy of its
        PersistentVolumes to Retain, or its data is lost (docs/accidental-deletion.md). To delete it, set
        spec.deletionProtection to false
    # The operator recognizes this denial by the name of the label.
    - expression: "variables.ownCRD ? variables.label == 'disabled' : variables.label != 'enabled'"
      reason: Forbidden
      message: >-
        this object is protected, because deleting it can destroy a RaftKV cluster's data or credentials. To keep the
        data, first set the reclaim policy of the PersistentVolumes to Retain (docs/accidental-deletion.md). To delete it
        anyway, set the label raftkv.dev/deletion-protection=disabled
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: raftkv-deletion-protection
  labels: {raftkv.dev/policy: deletion-protection}
spec:
  policyName: raftkv-deletion-protection
  validationActions: [Deny]
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: raftkv-deletion-protection-namespaces
  labels: {raftkv.dev/policy: deletion-protection}
spec:
  failurePolicy: Ignore
  # The API server evaluates the policy for each claim that the binding selects in the deleted namespace.
  paramKind: {apiVersion: v1, kind: PersistentVolumeClaim}
  matchConstraints:
    resourceRules:
      - {operations: [DELETE], apiGroups: [""], apiVersions: [v1], resources: [namespaces]}
    objectSelector:
      matchExpressions:
        - {key: raftkv.dev/deletion-protection, operator: NotIn, values: [disabled]}
  variables:
    - name: cluster
      expression: params.metadata.labels['raftkv.dev/cluster']
    - name: protected
      expression: params.metadata.labels[?'raftkv.dev/deletion-protection'].orValue('') == 'enabled'
    - name: resource
      expression: "'rkv/' + variables.cluster + ' -n ' + oldObject.metadata.name"
    - name: claims
      expression: "'pvc -n ' + oldObject.metadata.name + ' -l raftkv.dev/cluster=' + variables.cluster"
    - name: unprotect
      expression: >-
        'kubectl patch ' + variables.resource + ' --type=merge -p \'{"spec":{"deletionProtection":false}}\'; ' +
        'kubectl label --overwrite ' + variables.claims + ' raftkv.dev/deletion-protection=disabled; '
  validations:
    - expression: has(params.metadata.deletionTimestamp) || has(oldObject.metadata.deletionTimestamp)
      reason: Forbidden
      # Semicolons separate the commands, because the claims can outlive the cluster and its CRD.
      messageExpression: >-
        'this namespace holds the ' + (variables.protected ? 'protected' : 'retained') + ' claims of RaftKV cluster ' +
        variables.cluster + ' (docs/accidental-deletion.md). To delete that cluster and its data permanently, run: ' +
        (variables.protected ? variables.unprotect : '') +
        'kubectl delete ' + variables.resource + ' --ignore-not-found; kubectl delete ' + variables.claims
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: raftkv-deletion-protection-namespaces
  labels: {raftkv.dev/policy: deletion-protection}
spec:
  policyName: raftkv-deletion-protection-namespaces
  validationActions: [Deny]
  paramRef:
    # A claim is retained unless the operator has marked it otherwise. That includes the claims of earlier releases.
    selector:
      matchExpressions:
        - {key: raftkv.dev/cluster, operator: Exists}
        - {key: raftkv.dev/when-deleted, operator: NotIn, values: [Delete]}
    parameterNotFoundAction: Allow
---
# This policy rejects nothing, and should never be removed. Once no bound policy has claims as its parameters, the API
# server stops updating its cache of claims until it restarts. A reinstalled policy would then see outdated claims.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: raftkv-deletion-protection-cache
  annotations:
    argocd.argoproj.io/sync-options: Prune=false,Delete=false
    kustomize.toolkit.fluxcd.io/prune: disabled
    argocd.argoproj.io/compare-options: IgnoreExtraneous
spec:
  failurePolicy: Ignore
  paramKind: {apiVersion: v1, kind: PersistentVolumeClaim}
  matchConstraints:
    resourceRules:
      - {operations: [DELETE], apiGroups: [""], apiVersions: [v1], resources: [namespaces]}
  validations:
    - expression: "true"
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: raftkv-deletion-protection-cache
  annotations:
    argocd.argoproj.io/sync-options: Prune=false,Delete=false
    kustomize.toolkit.fluxcd.io/prune: disabled
    argocd.argoproj.io/compare-options: IgnoreExtraneous
spec:
  policyName: raftkv-deletion-protection-cache
  validationActions: [Audit]
  paramRef:
    selector: {matchLabels: {raftkv.dev/policy: none}}
    parameterNotFoundAction: Allow
