# What the operator may do. This is the cluster-wide variant; for single namespaces make the ClusterRole a Role in each of
# them, bind it by a RoleBinding, and start the operator with --namespace for each.
apiVersion: v1
kind: Namespace
metadata:
  name: raftkv-system
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: raftkv-operator
  namespace: raftkv-system
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: raftkv-operator
rules:
  # The custom resource: its finalizer and the annotation of kopf are patched, its status is reported and latched.
  - apiGroups: [raftkv.dev]
    resources: [raftkvclusters]
    verbs: [get, list, watch, patch]
  - apiGroups: [raftkv.dev]
    resources: [raftkvclusters/status]
    verbs: [get, patch]
  # Owner references that block the owner's deletion ask for this where that admission plugin is on.
  - apiGroups: [raftkv.dev]
    resources: [raftkvclusters/finalizers]
    verbs: [update]
  # Backups and their schedules: the operator makes and removes those of a schedule, and reports on all.
  - apiGroups: [raftkv.dev]
    resources: [raftkvbackups]
    verbs: [get, list, watch, create, patch, delete]
  - apiGroups: [raftkv.dev]
    resources: [raftkvbackupschedules]
    verbs: [get, list, watch]
  - apiGroups: [raftkv.dev]
    resources: [raftkvbackups/status, raftkvbackupschedules/status]
    verbs: [get, patch]
  - apiGroups: [raftkv.dev]
    resources: [raftkvbackups/finalizers, raftkvbackupschedules/finalizers]
    verbs: [update]
  # The archive of a schedule, and what brings a new cluster after a living one.
  - apiGroups: [apps]
    resources: [deployments]
    verbs: [get, create, update, delete]
  # One StatefulSet per member.
  - apiGroups: [apps]
    resources: [statefulsets]
    verbs: [get, list, watch, create, update, delete]
  # Pods are watched, and evicted to restart them; those that do not run are deleted. Those of backups are created.
  - apiGroups: [""]
    resources: [pods]
    verbs: [get, list, watch, create, delete]
  - apiGroups: [""]
    resources: [pods/eviction]
    verbs: [create]
  - apiGroups: [""]
    resources: [persistentvolumeclaims]
    verbs: [get, list, watch, create, patch, delete]
  # The zone of a member's host: a label of the Node, which its pod cannot read. And whether the host of a member that does
  # not run is still there, and its disk on it: without this leave neither is known, and no member is given up for it.
  - apiGroups: [""]
    resources: [nodes]
    verbs: [get, list]
  # Volumes are listed while a new cluster's claims are unbound, to choose an access mode that they offer.
  - apiGroups: [""]
    resources: [persistentvolumes]
    verbs: [get, list]
  # The optional policy of a cluster (spec.networkPolicy).
  - apiGroups: [networking.k8s.io]
    resources: [networkpolicies]
    verbs: [get, create, update, delete]
  # Services and disruption budgets are watched, so that one that is deleted or changed is put right at once.
  - apiGroups: [""]
    resources: [services]
    verbs: [get, list, watch, create, patch, delete]
  # Secrets are read by name, never listed.
  - apiGroups: [""]
    resources: [secrets]
    verbs: [get, create, patch, delete]
  # What cert-manager is asked for, where spec.tls.issuerRef names it.
  - apiGroups: [cert-manager.io]
    resources: [certificates]
    verbs: [get, create, patch]
  - apiGroups: [policy]
    resources: [poddisruptionbudgets]
    verbs: [get, list, watch, create, patch, delete]
  # Events are left on transitions. Those about a member that is held up are read: a pod that is forbidden, or a mount that
  # fails, is told nowhere else.
  - apiGroups: [""]
    resources: [events]
    verbs: [create, patch, list]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: raftkv-operator
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: raftkv-operator
subjects:
  - kind: ServiceAccount
    name: raftkv-operator
    namespace: raftkv-system
---
# Of two operators one acts: the holder of a Lease beside them.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: raftkv-operator-lease
  namespace: raftkv-system
rules:
  - apiGroups: [coordination.k8s.io]
    resources: [leases]
    verbs: [get, create, update]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: raftkv-operator-lease
  namespace: raftkv-system
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: raftkv-operator-lease
subjects:
  - kind: ServiceAccount
    name: raftkv-operator
    namespace: raftkv-system
---
# Whoever may view a namespace may view its clusters, and who may edit or administer it may do so with them.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: raftkv-view
  labels: {rbac.authorization.k8s.io/aggregate-to-view: "true"}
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
  name: raftkv-edit
  labels: {rbac.authorization.k8s.io/aggregate-to-edit: "true", rbac.authorization.k8s.io/aggregate-to-admin: "true"}
rules:
  - apiGroups: [raftkv.dev]
    resources: [raftkvclusters, raftkvbackups, raftkvbackupschedules]
    verbs: [create, update, patch, delete, deletecollection]
  - apiGroups: [raftkv.dev]
    resources: [raftkvclusters/scale]
    verbs: [update, patch]
