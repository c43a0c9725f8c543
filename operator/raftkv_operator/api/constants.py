"""Names and numbers that the operator shares with manifests, members and tests.

The exit codes are defined by the member's package. The operator may not import that package, so they are duplicated
here, and a test checks that both agree.
"""

from __future__ import annotations

from typing import Final

GROUP: Final = "raftkv.dev"
VERSION: Final = "v1alpha1"
API_VERSION: Final = f"{GROUP}/{VERSION}"
KIND: Final = "RaftKVCluster"
PLURAL: Final = "raftkvclusters"

FIELD_MANAGER: Final = "raftkv-operator"
FINALIZER: Final = f"{GROUP}/finalizer"

# Labels. The operator's watches select on MANAGED_BY. Services select on CLUSTER and CLUSTER_ID.
LABEL_NAME: Final = "app.kubernetes.io/name"
LABEL_INSTANCE: Final = "app.kubernetes.io/instance"
LABEL_COMPONENT: Final = "app.kubernetes.io/component"
LABEL_MANAGED_BY: Final = "app.kubernetes.io/managed-by"
LABEL_CLUSTER: Final = f"{GROUP}/cluster"
LABEL_CLUSTER_ID: Final = f"{GROUP}/cluster-id"
LABEL_NUMBER: Final = f"{GROUP}/number"
# Label of a log buffer's claim: the member's number. Such a claim lacks LABEL_NUMBER, which marks a member's disk.
LABEL_BUFFER_OF: Final = f"{GROUP}/log-buffer-of"
MANAGED_BY: Final = "raftkv-operator"

# Claim annotations: the identity bound to the claim's disk (M3). They are written before Bootstrap or Join is called.
ANNOTATION_CLUSTER_ID: Final = f"{GROUP}/cluster-id"
ANNOTATION_MEMBER_ID: Final = f"{GROUP}/member-id"
ANNOTATION_DISK_UUID: Final = f"{GROUP}/disk-uuid"
# Claim annotation: the UID of the custom resource that created the claim or issued its identity.
ANNOTATION_ISSUED_FOR: Final = f"{GROUP}/issued-for"
# Claim annotation: comma-separated IDs of the clusters that this cluster superseded. Their claims may still exist in
# the same namespace.
ANNOTATION_SUPERSEDES: Final = f"{GROUP}/supersedes"
# Claim annotation: the next member number and the last observed Raft configuration. The operator needs these if only
# the claims of a cluster remain (M3). The format is "NEXT INDEX VOTER,VOTER,... OTHER,...".
ANNOTATION_CONFIGURATION: Final = f"{GROUP}/configuration"
# Claim annotation: the oldest version that can still start on the data that the cluster has written.
ANNOTATION_OLDEST: Final = f"{GROUP}/oldest-version"
# Claim annotation: the version that the members were last configured to run.
ANNOTATION_VERSION: Final = f"{GROUP}/last-version"
# Claim annotation: the TLS mode of the members' client ports, which is "Off", "Both" or "Required".
ANNOTATION_CLIENTS: Final = f"{GROUP}/clients"
# Claim annotation: whether clients must log in, as Required or Off. Only versions since 0.9.0 have it.
ANNOTATION_LOGIN: Final = f"{GROUP}/login"
# Claim annotation: a requested size that the storage class or the API server rejected for this claim. The next
# accepted request removes it.
ANNOTATION_CANNOT_GROW: Final = f"{GROUP}/cannot-grow-to"
# Claim annotation: "true" if the spec named the claim's storage class. On other claims, the API server fills in the
# default class.
ANNOTATION_CLASS_NAMED: Final = f"{GROUP}/class-named"
# Claim annotation: "SIZE,CLASS" from the spec, when the operator created the claim or last expanded it. A webhook or an
# autoresizer may have changed the claim's own values.
ANNOTATION_REQUESTED: Final = f"{GROUP}/requested"
# Claim annotation: a copy of ``status.identity.defaults``, the per-cluster defaults for unset spec fields.
ANNOTATION_DEFAULTS: Final = f"{GROUP}/defaults"
# Claim annotation: a copy of ``status.identity.declined``, the data source of a declined ``spec.recovery``.
ANNOTATION_DECLINED: Final = f"{GROUP}/declined"
# Claim annotation: a copy of ``status.dispute``, as "CLUSTER/DISPUTE/MEMBERS/KEPT" (J19).
ANNOTATION_DISPUTE: Final = f"{GROUP}/dispute"
# Claim annotation: the claim's own cluster ID, set once a user has abandoned that cluster.
ANNOTATION_ABANDONED: Final = f"{GROUP}/given-up"
# Claim annotation: the requests in ``spec.bootstrap`` that produced the claim's data, as a JSON list.
ANNOTATION_BOOTSTRAP_REQUESTS: Final = f"{GROUP}/bootstrap-requests"
# Claim annotation: a copy of ``status.identity.revisionSteps``, from which a later restore counts its revision bump.
ANNOTATION_REVISION_STEPS: Final = f"{GROUP}/revision-steps"
# Claim annotation: a copy of ``status.identity.revisionFloor``.
ANNOTATION_REVISION_FLOOR: Final = f"{GROUP}/revision-floor"
# Secret annotation: the namespace for which the credentials were generated or adopted. A copy keeps the original's.
ANNOTATION_NAMESPACE: Final = f"{GROUP}/namespace"
# Pod annotations: the template that the pod was created from (``api.template``).
ANNOTATION_SETTINGS: Final = f"{GROUP}/settings"
ANNOTATION_POD: Final = f"{GROUP}/pod-hash"
# StatefulSet annotation: why the operator scaled it to 0, as "REASON: sentence". It is set when restarting the member
# cannot help.
ANNOTATION_HALTED: Final = f"{GROUP}/halted"
# Custom resource annotation: the user's approval to restart one member even though the quorum is briefly lost (J10).
# The value is "MEMBER-HASH", where HASH identifies the template that the member will get.
ANNOTATION_RESTART: Final = f"{GROUP}/restart"
# Custom resource annotation: the user's choice of the data to keep when members differ (D31), as "DISPUTE/MEMBER".
ANNOTATION_RESOLVE_DISPUTE: Final = f"{GROUP}/resolve-dispute"
# Custom resource annotations: a user's request to rotate the CA, or to renew only the certificates. Each new value
# triggers the operation once.
ANNOTATION_ROTATE: Final = f"{GROUP}/rotate-authority"
ANNOTATION_RENEW: Final = f"{GROUP}/renew-certificates"
# Annotations of certificate Secrets, in order: the value of the last rotation or renewal request that was carried out,
# the time since which new CAs are trusted alongside the old ones, and the time until which the old CAs are trusted.
ANNOTATION_LAST_REQUEST: Final = f"{GROUP}/made-for"
ANNOTATION_TRUSTED_SINCE: Final = f"{GROUP}/trusted-since"
ANNOTATION_TRUSTED_UNTIL: Final = f"{GROUP}/old-authorities-until"
# Annotation of a replica cluster's `raftkv follow` Deployment: the encoded ``api.follow.FollowerPlan``.
ANNOTATION_FOLLOWER: Final = f"{GROUP}/follower"
# PodDisruptionBudget annotation: the error with which an admission policy denied ``minAvailable`` (M19).
ANNOTATION_BUDGET_DENIED: Final = f"{GROUP}/min-available-denied"
# StatefulSet annotation: the host that holds the member's log buffer.
ANNOTATION_HOST: Final = f"{GROUP}/host"
# StatefulSet annotation: the member's earlier log buffers, while the medium or source changes (``api.log_buffer``).
ANNOTATION_BUFFER_CHANGE: Final = f"{GROUP}/log-buffer-change"
# Claim annotation: the log buffers that may hold entries that are not on this disk (``api.log_buffer.UsedBuffers``).
ANNOTATION_USED_BUFFERS: Final = f"{GROUP}/log-buffers"
# Annotation of a log buffer's claim: the template that it was created from, as JSON.
ANNOTATION_CLAIM_TEMPLATE: Final = f"{GROUP}/claim-template"
# Annotation of a log buffer's claim: "true" if its member has moved to another buffer, and the claim is to be deleted.
ANNOTATION_DRAINED: Final = f"{GROUP}/drained"
# Annotation of a claim whose member could not start for a missing directory. The operator never deletes it (J3).
ANNOTATION_PATH_MISSING: Final = f"{GROUP}/path-missing"
# Annotation of the client Service: the keys of the labels and annotations that come from ``spec.service``.
ANNOTATION_SERVICE_KEYS: Final = f"{GROUP}/wishes"
# Service annotation that lists the optional spec fields that the operator has set. Manually set fields are kept.
ANNOTATION_SERVICE_FIELDS: Final = f"{GROUP}/service-fields"
# Pod annotation that a user sets to have the pods re-created, as ``kubectl rollout restart`` does.
ANNOTATION_RESTARTED: Final = f"{GROUP}/restarted-at"
# Pod annotation: the preparation that runs on the pod's disk before the member starts (``api.preparation``).
ANNOTATION_PREPARATION: Final = f"{GROUP}/preparation"
PREPARE: Final = "prepare"
"""Name of the init container that runs the preparation."""

CLIENT_PORT: Final = 2379
PEER_PORT: Final = 2380
METRICS_PORT: Final = 2381
HELPER_PORT: Final = 9180
"""The port on which an archiver and a follower serve their metrics and their status."""

DATA_DIR: Final = "/var/lib/raftkv"
LOG_BUFFER_DIR: Final = "/mnt/raftkv-ring"
TOKEN_DIR: Final = "/etc/raftkv/admin"
TOKEN_KEY: Final = "token"
SIGNING_KEY_DIR: Final = "/etc/raftkv/token-key"
SIGNING_KEY: Final = "key"
TLS_DIR: Final = "/etc/raftkv/tls"
PEER_TLS_DIR: Final = "/etc/raftkv/peer-tls"
CLIENT_TLS_DIR: Final = "/etc/raftkv/client-tls"
NODE_USER_ID: Final = 65532
TERMINATION_GRACE_SECONDS: Final = 60
"""Time from SIGTERM to SIGKILL. A member drains its log buffer to disk before it exits (D9)."""
PRE_STOP_SECONDS: Final = 3
"""Time for which a terminating pod keeps serving before SIGTERM, so that every kube-proxy stops routing to it."""

# Exit codes of the member process. docs/reference/custom-resource.md explains how the operator reacts to each.
EXIT_USAGE: Final = 64
EXIT_ABSENT: Final = 65
EXIT_PROVEN_LOST: Final = 66
EXIT_CORRUPT: Final = 67
EXIT_MISMATCH: Final = 68
EXIT_DURABILITY: Final = 69
EXIT_NEWER: Final = 73
EXIT_STILL_WRITTEN: Final = 80

# Reserved member ID under which the operator raises the CORRUPT alarm to stop writes. No member has this ID. Like the
# exit codes, it is duplicated from the member's package.
FENCE_ID: Final = 0x5241_4654_4B57

# Reason why a member cannot run: a newer release has written its files.
REASON_NEWER: Final = "WrittenByNewerRelease"
# Reason why a member cannot run: its release is older than the cluster allows. Also the reason for rejecting a spec
# that requests such a release.
REASON_TOO_OLD: Final = "VersionTooOld"
# Reason for rejecting options that would prevent members from starting.
REASON_OPTIONS: Final = "InvalidOptions"
# Reason for rejecting a log buffer that the members cannot use.
REASON_LOG_BUFFER: Final = "LogBufferRejected"

# Reasons of the Available condition while no leader responds.
REASON_QUORUM_LOST: Final = "QuorumLost"
REASON_NO_LEADER: Final = "NoLeader"
REASONS_NO_LEADER: Final = (REASON_QUORUM_LOST, REASON_NO_LEADER)
# Reason of the Available condition while the leader is unknown because members reject the operator's token.
REASON_TOKEN: Final = "TokenNotRead"
