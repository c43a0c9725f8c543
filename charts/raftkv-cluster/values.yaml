# Name of the cluster and of its Service. If empty, the release name is used, or RELEASE-ALIAS if this chart is a
# dependency. An upgrade that changes the name fails while the cluster exists.
fullnameOverride: ""
# Labels added to the RaftKVCluster and the RaftKVBackupSchedule.
commonLabels: {}
# Annotations added to the RaftKVCluster.
annotations: {}

# The spec of the RaftKVCluster, which is passed through unchanged. See `kubectl explain rkv.spec`.
spec:
  # Required. The version has no default, so that an upgrade of this chart never upgrades the members.
  version: ""
  # Required. Without a default, `helm upgrade --set` fails if it would discard your other values.
  # replicas: 3

# The spec of a RaftKVBackupSchedule, without `cluster`. If empty, no schedule is created. See `kubectl explain rkvbs.spec`.
backupSchedule: {}
