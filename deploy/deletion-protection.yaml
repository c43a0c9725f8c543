# Rejects accidental deletions. Requires Kubernetes 1.30 or later. See docs/accidental-deletion.md.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: raftkv-deletion-protection
spec:
  failurePolicy: Fail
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
spec:
  policyName: raftkv-deletion-protection
  validationActions: [Deny]
