"""Names, numbers and messages that the operator shares with manifests, nodes and tests.

The exit codes are the node's (its package defines them for itself; the operator may not import it, so they are mirrored
here and a test holds the two together). The rule messages are those of the CRD, word for word: they are what a person
reads after a wrong edit, hence part of the interface.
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

# Labels. The operator's watches select on MANAGED_BY, services on CLUSTER and CLUSTER_ID.
LABEL_NAME: Final = "app.kubernetes.io/name"
LABEL_INSTANCE: Final = "app.kubernetes.io/instance"
LABEL_COMPONENT: Final = "app.kubernetes.io/component"
LABEL_MANAGED_BY: Final = "app.kubernetes.io/managed-by"
LABEL_CLUSTER: Final = f"{GROUP}/cluster"
LABEL_CLUSTER_ID: Final = f"{GROUP}/cluster-id"
LABEL_NUMBER: Final = f"{GROUP}/number"
MANAGED_BY: Final = "raftkv-operator"

# Annotations of claims: the identity that its disk carries (M3), written before Bootstrap or Join.
ANNOTATION_CLUSTER_ID: Final = f"{GROUP}/cluster-id"
ANNOTATION_MEMBER_ID: Final = f"{GROUP}/member-id"
ANNOTATION_DISK_UUID: Final = f"{GROUP}/disk-uuid"
# Annotation of claims: the uid of the custom resource that made them, or issued this identity.
ANNOTATION_ISSUED_FOR: Final = f"{GROUP}/issued-for"
# Annotation of claims: cluster ids that were given up for this one, with commas. Their claims may lie beside it.
ANNOTATION_SUPERSEDES: Final = f"{GROUP}/supersedes"
# Annotation of claims: the next number and the configuration as last seen, "NEXT INDEX VOTER,VOTER,... OTHER,...": what
# must be known of a cluster when nothing but its claims is left (M3).
ANNOTATION_CONFIGURATION: Final = f"{GROUP}/configuration"
# Annotation of claims: the oldest version that can still be started on what the cluster has written to its disks.
ANNOTATION_OLDEST: Final = f"{GROUP}/oldest-version"
# Annotation of claims: whether the members take clients with TLS: "Off", "Both" or "Required".
ANNOTATION_CLIENTS: Final = f"{GROUP}/clients"
# Annotation of claims: a size that their storage class or the API server has not let them ask for.
ANNOTATION_FIXED: Final = f"{GROUP}/cannot-grow-to"
# Annotation of claims: "true" if the spec named their storage class. The API server writes its default into the others.
ANNOTATION_CLASS_NAMED: Final = f"{GROUP}/class-named"
# Annotation of claims: what the cluster has where its user says nothing, as in its identity.
ANNOTATION_DEFAULTS: Final = f"{GROUP}/defaults"
# Annotation of claims: what ``spec.recovery`` named when it was declined, as in the identity.
ANNOTATION_DECLINED: Final = f"{GROUP}/declined"
# Annotation of claims: their own cluster id, once a person has given that cluster up.
ANNOTATION_GIVEN_UP: Final = f"{GROUP}/given-up"
# Annotation of claims: the requests in ``spec.bootstrap`` that produced their data, as a JSON list.
ANNOTATION_BOOTSTRAP_REQUESTS: Final = f"{GROUP}/bootstrap-requests"
# Annotations of pods: what they were made from (``api.template``). Release 0.1.0 knows the first only, and looks for it
# on StatefulSets, too.
ANNOTATION_TEMPLATE: Final = f"{GROUP}/template-hash"
ANNOTATION_SETTINGS: Final = f"{GROUP}/settings"
ANNOTATION_POD: Final = f"{GROUP}/pod-hash"
# Annotation of a StatefulSet that the operator scaled to 0 because starting again cannot help: "REASON: sentence".
ANNOTATION_HALTED: Final = f"{GROUP}/halted"
# Annotation of the custom resource: a person's word that this member may be restarted though the quorum is lost for a
# moment, "MEMBER-HASH" with the hash of the template that it is to get (J10).
ANNOTATION_RESTART: Final = f"{GROUP}/restart"
# Annotations of the custom resource: a person's word that the authority, or only the certificates, be made anew. Each
# new text counts once.
ANNOTATION_ROTATE: Final = f"{GROUP}/rotate-authority"
ANNOTATION_RENEW: Final = f"{GROUP}/renew-certificates"
# Annotations of Secrets with certificates: the word that they were last made anew for, since when new authorities are
# trusted beside the old ones, and until when the old ones are.
ANNOTATION_MADE_FOR: Final = f"{GROUP}/made-for"
ANNOTATION_TRUSTED_SINCE: Final = f"{GROUP}/trusted-since"
ANNOTATION_TRUSTED_UNTIL: Final = f"{GROUP}/old-authorities-until"
# Annotation of the follower's Deployment: what it is to do (``api.follow``).
ANNOTATION_FOLLOWER: Final = f"{GROUP}/follower"
# Annotation of a StatefulSet: the host that holds its ring.
ANNOTATION_HOST: Final = f"{GROUP}/host"
# Annotation of the Service for clients: which of its labels and annotations its user has wished.
ANNOTATION_WISHES: Final = f"{GROUP}/wishes"
# Annotation that a user gives to pods to have them made anew, as ``kubectl rollout restart`` does.
ANNOTATION_RESTARTED: Final = f"{GROUP}/restarted-at"
# Annotation of pods: what their disk is prepared with before the node starts (``api.preparation``).
ANNOTATION_PREPARATION: Final = f"{GROUP}/preparation"
PREPARE: Final = "prepare"
"""The init container that does it."""

CLIENT_PORT: Final = 2379
PEER_PORT: Final = 2380
METRICS_PORT: Final = 2381

DATA_DIR: Final = "/var/lib/raftkv"
RING_DIR: Final = "/mnt/raftkv-ring"
TOKEN_DIR: Final = "/etc/raftkv/admin"
TOKEN_KEY: Final = "token"
ROOT_DIR: Final = "/etc/raftkv/root"
TLS_DIR: Final = "/etc/raftkv/tls"
CLIENT_TLS_DIR: Final = "/etc/raftkv/client-tls"
NODE_USER_ID: Final = 65532
TERMINATION_GRACE_SECONDS: Final = 60
"""A stopping node drains its ring to disk (D9) before it exits; a ring is under 100 MB."""

# The node's exit codes (docs/reference/custom-resource.md explains what the operator does at each).
EXIT_USAGE: Final = 64
EXIT_ABSENT: Final = 65
EXIT_PROVEN_LOST: Final = 66
EXIT_CORRUPT: Final = 67
EXIT_MISMATCH: Final = 68
EXIT_DURABILITY: Final = 69
EXIT_NEWER: Final = 73

# In whose name the operator raises the alarm CORRUPT to stop writes: of no member (mirrored as the exit codes are).
FENCE_ID: Final = 0x5241_4654_4B57

# What keeps a member from running whose files a newer release has written.
REASON_NEWER: Final = "WrittenByNewerRelease"
# What keeps one from running whose release is older than the cluster allows; also why such a wish is refused.
REASON_TOO_OLD: Final = "VersionTooOld"
# Why settings are refused with which no node would start.
REASON_OPTIONS: Final = "InvalidOptions"

# Reasons of the condition Available while no leader answers.
REASON_QUORUM_LOST: Final = "QuorumLost"
REASON_NO_LEADER: Final = "NoLeader"
REASONS_UNLED: Final = (REASON_QUORUM_LOST, REASON_NO_LEADER)
# And while that cannot be known, since members refuse the operator's token.
REASON_TOKEN: Final = "TokenNotRead"

# Messages of the CRD's rules.
# 40 characters: the names and labels made of the cluster's (``NAME-NUMBER-REVISION``) must fit into 63.
MESSAGE_NAME: Final = (
    "metadata.name must be at most 40 characters (a-z, 0-9, '-'), begin with a letter, end with a letter or digit"
)
MESSAGE_SIZE: Final = "logBuffer.size must be a size from 4Mi to 100Mi"
MESSAGE_DRAIN_SIZE: Final = "logBuffer.drain.size must be a size from 1Mi to 100Mi"
MESSAGE_MEDIUM_IMMUTABLE: Final = "logBuffer.medium cannot be changed"
MESSAGE_SOURCE_IMMUTABLE: Final = "logBuffer.source cannot be changed"
MESSAGE_SOURCE: Final = "logBuffer.source is needed for medium PersistentMemory, and for no other"
MESSAGE_ODD: Final = "consensus.maxVoters must be odd: 1, 3, 5, 7 or 9"
MESSAGE_TIMEOUTS: Final = "consensus.electionTimeout must be at least five times consensus.heartbeatInterval"
MESSAGE_HEARTBEAT: Final = "consensus.heartbeatInterval must be from 10ms to 10s"
MESSAGE_ELECTION: Final = "consensus.electionTimeout must be from 50ms to 60s"
MESSAGE_LEADER_PREFERENCE: Final = (
    "consensus.leaderPreference: Writers stands last, it decides between equally good zones"
)
MESSAGE_STORAGE_SIZE: Final = "storage.size must be a size such as 20Gi, 1.5Ti or 500G"
MESSAGE_QUOTA: Final = "options.quotaBackendBytes must be a size such as 8Gi, at most 1Ti"
MESSAGE_REQUESTS: Final = "resources.requests are amounts such as 500m, 2Gi or 2G"
MESSAGE_LIMITS: Final = "resources.limits are amounts such as 500m, 2Gi or 2G"
MESSAGE_ABOVE_LIMIT: Final = "resources: no request can be above its limit"
MESSAGE_DIGEST: Final = "image.digest is that of the old version: change it with spec.version, or leave it out"
MESSAGE_REPOSITORY: Final = (
    "image.repository must be a name such as registry.example.com/team/raftkv: no scheme, no tag (that is spec.version)"
)
MESSAGE_NODE_SELECTOR: Final = "scheduling.nodeSelector must be labels: names and values of at most 63 characters"
MESSAGE_PERMISSION: Final = "auth.roles: a permission has either prefix, or key and perhaps rangeEnd"
MESSAGE_ROOT: Final = "auth.users: root is always there"
MESSAGE_POD_LABELS: Final = "pod.labels must be labels: names and values of at most 63 characters"
MESSAGE_SERVICE_LABELS: Final = "service.labels must be labels: names and values of at most 63 characters"
MESSAGE_STORAGE_SHRINKS: Final = "storage.size cannot be made smaller, disks only grow"
MESSAGE_REQUEST_BYTES: Final = "options.maxRequestBytes must be a size such as 1536Ki, at most 36Mi"
MESSAGE_LOG_RETENTION: Final = "options.logRetention.size must be a size such as 256Mi, at least 256Ki"
MESSAGE_EXTRA_ARGS: Final = "options.extraArgs: write each as --NAME=VALUE"
MESSAGE_OWN_ARGS: Final = (
    "options.extraArgs: flags of identity, recovery, addresses and certificates are set by the operator"
)
MESSAGE_RETENTION: Final = "options.autoCompaction.retention must be a whole number with mode Revision"
MESSAGE_TLS_SOURCE: Final = "tls.issuerRef and tls.secretName exclude each other"
MESSAGE_TLS_SECRETS: Final = "tls.secretName and tls.clientSecretName go together"
MESSAGE_HOST_PATH: Final = "logBuffer.source.hostPath.path must be absolute, without '..'"
MESSAGE_RESERVED_ENV: Final = (
    "pod.env: RAFTKV_*, ETCD_*, POD_IP, POD_NAME and NODE_NAME are reserved; set flags in options.extraArgs"
)
MESSAGE_ENV_VALUE: Final = "pod.env: a variable has both value and valueFrom; remove one of them"
MESSAGE_HELPER_LABELS: Final = "helperPods.labels must be valid Kubernetes labels without the prefix raftkv.dev/"
MESSAGE_POLICY_PEER: Final = "networkPolicy: ipBlock cannot be combined with a selector; list them as separate entries"
