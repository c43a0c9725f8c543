"""Valid and invalid specs. Both the local validator and a real API server must agree with these tables."""

from __future__ import annotations

from typing import Any

from tests.support.operator import crd_messages

SPREAD = {"maxSkew": 1, "topologyKey": "topology.kubernetes.io/zone", "whenUnsatisfiable": "ScheduleAnyway"}
FILE = {"from": {"s3": {"bucket": "backups", "path": "demo.db"}}}


def restored(**what: Any) -> dict[str, Any]:
    """Returns the spec of a cluster that is bootstrapped from this restore source."""
    return {"replicas": 3, "bootstrap": {"restore": what}}


PMEM = {"medium": "PersistentMemory", "source": {"hostPath": {"path": "/mnt/pmem0"}}}
MEMORY = {"medium": "Memory", "minimumDurability": "process"}
LOCAL_DISK = {"medium": "LocalDisk", "minimumDurability": "kernel", "source": {"hostPath": {"path": "/mnt/nvme"}}}


def on_claim(**claim_spec: Any) -> dict[str, Any]:
    """Returns a ``logBuffer`` on a local disk that a claim with this spec supplies."""
    return {**LOCAL_DISK, "source": {"volumeClaimTemplate": {"spec": claim_spec}}}


VALID_SPECS = [
    restored(**FILE, allowEmpty=True),
    restored(**FILE, bumpRevision=0),
    restored(**FILE, owner={"namespace": "shop", "name": "orders"}),
    {"replicas": 3, "logBuffer": {**PMEM, "survivesPowerLoss": True}},
    {"replicas": 3, "logBuffer": MEMORY},
    {"replicas": 3, "logBuffer": {**LOCAL_DISK, "size": "1Gi"}},
    {"replicas": 3, "logBuffer": {**LOCAL_DISK, "minimumDurability": "power", "survivesPowerLoss": True}},
    {"replicas": 3, "logBuffer": on_claim(storageClassName="nvme", resources={"requests": {"storage": "1Gi"}})},
    {"replicas": 3, "logBuffer": {**on_claim(selector={"matchLabels": {"a": "b"}}), "medium": "PersistentMemory"}},
    {"replicas": 0},
    {"replicas": 1},
    {"replicas": 3, "audit": {}},
    {"replicas": 3, "audit": {"writePrefixes": ["/registry/"], "readPrefixes": ["/registry/secrets/"]}},
    {"replicas": 3, "bootstrap": {"identity": "New"}},
    {"replicas": 3, "bootstrap": {"identity": "Adopt 00000000000000a1"}},
    {"replicas": 3, "bootstrap": {"follow": {"endpoints": ["https://a:2379", "https://[fd00::1]:2379"]}}},
    {"replicas": 50, "consensus": {"maxVoters": 9}},
    {"replicas": 3, "logBuffer": PMEM},
    {"replicas": 3, "logBuffer": {**PMEM, "size": "4Mi"}},
    {"replicas": 3, "logBuffer": {**PMEM, "size": "100Mi"}},
    {"replicas": 3, "logBuffer": {**PMEM, "drain": {"size": "1Mi"}}},
    {"replicas": 3, "logBuffer": {**PMEM, "drain": {"size": "100Mi", "interval": "1s"}}},
    {"replicas": 3, "consensus": {"heartbeatInterval": "200ms", "electionTimeout": "1s"}},
    {"replicas": 3, "resources": {"requests": {"cpu": 1, "memory": "2Gi"}}},
    {"replicas": 3, "options": {"autoCompaction": {"retention": "1h30m"}}},
    {"replicas": 3, "options": {"autoCompaction": {"retention": "7d"}}},
    {"replicas": 3, "options": {"autoCompaction": {"mode": "Revision", "retention": 1000}}},
    {"replicas": 3, "auth": {"users": [{"name": "my_app"}, {"name": "my--app"}]}},
    {"replicas": 3, "securityContext": {"runAsNonRoot": True}, "deletionProtection": True},
    {"replicas": 3, "service": {"type": "LoadBalancer", "loadBalancerClass": "example.com/internal"}},
    {"replicas": 3, "storage": {"labels": {"team": "a"}, "annotations": {"example.com/tier": "fast"}}},
    {"replicas": 3, "commonMetadata": {"labels": {"team": "a"}, "annotations": {"example.com/owner": "a b"}}},
    {"replicas": 3, "helperPods": {"env": [{"name": "HTTPS_PROXY", "value": "http://proxy.example:3128"}]}},
    {"replicas": 3, "options": {"autoCompaction": {"mode": "Revision", "retention": "1000"}}},
    {"replicas": 3, "options": {"quotaBackendBytes": "512Mi"}},
    {"replicas": 3, "options": {"quotaBackendBytes": "1Ti"}},
    {"replicas": 3, "quotas": [{"prefix": "/a/", "maxBytes": "1.5Gi"}, {"prefix": "/a/b/", "maxKeys": 10}]},
    {"replicas": 3, "quotas": [{"prefix": "/a/", "maxBytes": 1000, "maxKeys": 1}]},
    {"replicas": 3, "options": {"quotaBackendBytes": 8000000000}},
    {"replicas": 3, "logBuffer": {**PMEM, "size": "65536Ki", "drain": {"size": 2000000}}},
    {"replicas": 3, "options": {"maxRequestBytes": "10Mi", "maxTxnOperations": 1000, "logLevel": "warn"}},
    {"replicas": 3, "options": {"logRetention": {"entries": 1000, "size": "1G"}}},
    {"replicas": 3, "options": {"extraArgs": ["--pre-vote", "--initial-corrupt-check=true"]}},
    {"replicas": 3, "image": {"digest": f"sha256:{'a1' * 32}", "pullSecrets": [{"name": "registry"}]}},
    {"replicas": 3, "pod": {"labels": {"team": "a"}, "annotations": {"example.com/note": "any text, {}"}}},
    {"replicas": 3, "service": {"type": "LoadBalancer", "labels": {"a/b": ""}, "annotations": {"a": "b c"}}},
    {"replicas": 3, "scheduling": {"priorityClassName": "high", "topologySpreadConstraints": [SPREAD]}},
    {"replicas": 3, "auth": {}},
    {"replicas": 3, "auth": {"roles": [{"name": "r", "permissions": [{"prefix": ""}, {"key": "a"}]}]}},
    {"replicas": 3, "auth": {"users": [{"name": "shop", "roles": ["r"], "passwordSecretName": "s"}]}},
    {"replicas": 3, "storage": {"size": "10G"}},
    {"replicas": 3, "storage": {"size": "1.5Ti"}},
    {"replicas": 3, "storage": {"size": 10737418240}},
    {"replicas": 3, "resources": {"requests": {"cpu": "0.1", "memory": "1e9"}, "limits": {"memory": "1G"}}},
    {"replicas": 3, "image": {"repository": "localhost:5000/raftkv"}},
    {"replicas": 3, "image": {"repository": "Registry.example.com/a-team/raft_kv"}},
    {"replicas": 3, "image": {"repository": "raftkv"}},
    {"replicas": 3, "scheduling": {"nodeSelector": {"example.com/disk": "fast", "cheap": ""}}},
    {"replicas": 3, "tls": {}},
    {"replicas": 3, "tls": {"privateKey": {"algorithm": "RSA", "size": 4096}}},
    {"replicas": 3, "tls": {"clients": "Both", "clientCertAuth": True, "names": ["db.example.com", "10.0.0.9"]}},
    {"replicas": 3, "tls": {"names": ["*.example.com", "fd00::1"], "issuerRef": {"name": "ca"}}},
    {"replicas": 3, "tls": {"secretName": "a", "clientSecretName": "b"}},
]

RULE_VIOLATIONS = [
    (
        {"replicas": 3, "options": {"autoCompaction": {"retention": -1}}},
        crd_messages.MESSAGE_RETENTION_RANGE,
    ),
    (
        {"replicas": 3, "service": {"loadBalancerClass": "a"}},
        crd_messages.MESSAGE_LOAD_BALANCER_CLASS,
    ),
    (
        {"replicas": 3, "storage": {"labels": {"raftkv.dev/number": "1"}}},
        crd_messages.MESSAGE_DATA_CLAIM_LABELS,
    ),
    (
        {"replicas": 3, "storage": {"annotations": {"raftkv.dev/cluster-id": "1"}}},
        crd_messages.MESSAGE_CLAIM_ANNOTATIONS,
    ),
    ({"replicas": 3, "commonMetadata": {"labels": {"team": "a b"}}}, crd_messages.MESSAGE_COMMON_LABELS),
    ({"replicas": 3, "commonMetadata": {"annotations": {"raftkv.dev/a": ""}}}, crd_messages.MESSAGE_COMMON_ANNOTATIONS),
    ({"replicas": 3, "logBuffer": {**PMEM, "size": "200Mi"}}, crd_messages.MESSAGE_SIZE),
    ({"replicas": 3, "logBuffer": {**PMEM, "size": "3Mi"}}, crd_messages.MESSAGE_SIZE),
    ({"replicas": 3, "logBuffer": {**PMEM, "size": "101Mi"}}, crd_messages.MESSAGE_SIZE),
    ({"replicas": 3, "logBuffer": {**PMEM, "size": "1Gi"}}, crd_messages.MESSAGE_SIZE),
    ({"replicas": 3, "logBuffer": {**PMEM, "drain": {"size": "0Mi"}}}, crd_messages.MESSAGE_DRAIN_SIZE),
    ({"replicas": 3, "logBuffer": {**PMEM, "drain": {"size": "101Mi"}}}, crd_messages.MESSAGE_DRAIN_SIZE),
    ({"replicas": 3, "logBuffer": {**PMEM, "drain": {"size": "64Ki"}}}, crd_messages.MESSAGE_DRAIN_SIZE),
    ({"replicas": 3, "logBuffer": {**PMEM, "size": "64MB"}}, crd_messages.MESSAGE_SIZE),
    ({"replicas": 3, "storage": {"size": "much"}}, crd_messages.MESSAGE_STORAGE_SIZE),
    ({"replicas": 3, "storage": {"size": "20GB"}}, crd_messages.MESSAGE_STORAGE_SIZE),
    ({"replicas": 3, "storage": {"size": 0}}, crd_messages.MESSAGE_STORAGE_SIZE),
    ({"replicas": 3, "storage": {"size": "-5Gi"}}, crd_messages.MESSAGE_STORAGE_SIZE),
    ({"replicas": 3, "options": {"quotaBackendBytes": "8GB"}}, crd_messages.MESSAGE_QUOTA),
    ({"replicas": 3, "options": {"quotaBackendBytes": "2Ti"}}, crd_messages.MESSAGE_QUOTA),
    ({"replicas": 3, "defragmentation": {"minReclaimable": "1GB"}}, crd_messages.MESSAGE_MIN_RECLAIMABLE),
    ({"replicas": 3, "quotas": [{"prefix": "/a/"}]}, crd_messages.MESSAGE_QUOTA_LIMIT),
    ({"replicas": 3, "pod": {"labels": {"team": "a b"}}}, crd_messages.MESSAGE_POD_LABELS),
    ({"replicas": 3, "service": {"labels": {"a b": "c"}}}, crd_messages.MESSAGE_SERVICE_LABELS),
    ({"replicas": 3, "options": {"maxRequestBytes": "1G"}}, crd_messages.MESSAGE_REQUEST_BYTES),
    ({"replicas": 3, "options": {"logRetention": {"size": 0}}}, crd_messages.MESSAGE_LOG_RETENTION),
    ({"replicas": 3, "options": {"extraArgs": ["pre-vote=false"]}}, crd_messages.MESSAGE_EXTRA_ARGS),
    ({"replicas": 3, "options": {"extraArgs": ["--pre-vote false"]}}, crd_messages.MESSAGE_EXTRA_ARGS),
    ({"replicas": 3, "options": {"extraArgs": ["--force-new-cluster"]}}, crd_messages.MESSAGE_OWN_ARGS),
    ({"replicas": 3, "options": {"extraArgs": ["--data-dir=/tmp"]}}, crd_messages.MESSAGE_OWN_ARGS),
    ({"replicas": 3, "options": {"extraArgs": ["--peer-cert-file=/x"]}}, crd_messages.MESSAGE_OWN_ARGS),
    ({"replicas": 3, "resources": {"limits": {"memory": "2GB"}}}, crd_messages.MESSAGE_LIMITS),
    ({"replicas": 3, "resources": {"requests": {"cpu": "-1"}}}, crd_messages.MESSAGE_REQUESTS),
    (
        {"replicas": 3, "resources": {"requests": {"memory": "2Gi"}, "limits": {"memory": "2G"}}},
        crd_messages.MESSAGE_ABOVE_LIMIT,
    ),
    ({"replicas": 3, "image": {"repository": "raftkv:0.3.0"}}, crd_messages.MESSAGE_REPOSITORY),
    ({"replicas": 3, "image": {"repository": "https://ghcr.io/raftkv/raftkv"}}, crd_messages.MESSAGE_REPOSITORY),
    ({"replicas": 3, "image": {"repository": "ghcr.io/raftkv/RaftKV"}}, crd_messages.MESSAGE_REPOSITORY),
    ({"replicas": 3, "scheduling": {"nodeSelector": {"disk": "very fast"}}}, crd_messages.MESSAGE_NODE_SELECTOR),
    ({"replicas": 3, "scheduling": {"nodeSelector": {"a/b/c": "d"}}}, crd_messages.MESSAGE_NODE_SELECTOR),
    ({"replicas": 3, "logBuffer": {"medium": "PersistentMemory"}}, crd_messages.MESSAGE_SOURCE),
    ({"replicas": 3, "logBuffer": {"medium": "LocalDisk", "survivesPowerLoss": True}}, crd_messages.MESSAGE_SOURCE),
    ({"replicas": 3, "logBuffer": {**PMEM, **MEMORY}}, crd_messages.MESSAGE_SOURCE),
    ({"replicas": 3, "logBuffer": {"medium": "Memory"}}, crd_messages.MESSAGE_MEMORY_LEVEL),
    ({"replicas": 3, "logBuffer": {**MEMORY, "size": "101Mi"}}, crd_messages.MESSAGE_SIZE),
    ({"replicas": 3, "logBuffer": {**LOCAL_DISK, "size": "1025Mi"}}, crd_messages.MESSAGE_SIZE),
    ({"replicas": 3, "logBuffer": {**LOCAL_DISK, "minimumDurability": "power"}}, crd_messages.MESSAGE_LOCAL_DISK_LEVEL),
    ({"replicas": 3, "logBuffer": {**MEMORY, "survivesPowerLoss": True}}, crd_messages.MESSAGE_SURVIVES),
    ({"replicas": 3, "logBuffer": {**PMEM, "source": {}}}, crd_messages.MESSAGE_ONE_BUFFER_SOURCE),
    (
        {"replicas": 3, "logBuffer": {**PMEM, "source": {**PMEM["source"], **on_claim()["source"]}}},
        crd_messages.MESSAGE_ONE_BUFFER_SOURCE,
    ),
    (
        {"replicas": 3, "logBuffer": on_claim(resources={"requests": {"storage": "1Mi"}})},
        crd_messages.MESSAGE_CLAIM_SIZE,
    ),
    ({"replicas": 3, "logBuffer": {**PMEM, "medium": "Disk"}}, crd_messages.MESSAGE_SOURCE),
    (
        {"replicas": 3, "logBuffer": {**PMEM, "source": {"hostPath": {"path": "pmem"}}}},
        crd_messages.MESSAGE_HOST_PATH,
    ),
    (
        {"replicas": 3, "logBuffer": {**PMEM, "source": {"hostPath": {"path": "/mnt/../etc"}}}},
        crd_messages.MESSAGE_HOST_PATH,
    ),
    (
        {"replicas": 3, "bootstrap": {"follow": {"endpoints": ["http://a:2379"]}, "restore": {"backup": "b"}}},
        crd_messages.MESSAGE_ONE_BOOTSTRAP,
    ),
    (
        {"replicas": 3, "bootstrap": {"follow": {"endpoints": ["http://a:2379", "https://b:2379"]}}},
        crd_messages.MESSAGE_ENDPOINTS,
    ),
    (restored(), crd_messages.MESSAGE_ONE_SOURCE),
    (restored(**FILE, backup="nightly"), crd_messages.MESSAGE_ONE_SOURCE),
    (restored(**FILE, at="2026-12-22T10:00:00Z", revision=7), crd_messages.MESSAGE_ONE_POINT),
    (restored(**FILE, allowEmpty=True, bumpRevision=0), crd_messages.MESSAGE_ALLOW_EMPTY),
    (restored(**FILE, allowEmpty=True, owner={"namespace": "shop", "name": "orders"}), crd_messages.MESSAGE_OWNER),
    (restored(backup="nightly", allowEmpty=True), crd_messages.MESSAGE_ALLOW_EMPTY),
    (restored(**FILE, at="yesterday"), crd_messages.MESSAGE_TIME),
    ({"replicas": 3, "consensus": {"maxVoters": 4}}, crd_messages.MESSAGE_ODD),
    ({"replicas": 3, "consensus": {"heartbeatInterval": "201ms"}}, crd_messages.MESSAGE_TIMEOUTS),
    ({"replicas": 3, "consensus": {"heartbeatInterval": "1ms"}}, crd_messages.MESSAGE_HEARTBEAT),
    ({"replicas": 3, "consensus": {"electionTimeout": "61s"}}, crd_messages.MESSAGE_ELECTION),
    (
        {"replicas": 3, "consensus": {"leaderPreference": ["Writers", "zone-a"]}},
        crd_messages.MESSAGE_LEADER_PREFERENCE,
    ),
    (
        {"replicas": 3, "options": {"autoCompaction": {"mode": "Revision", "retention": "1h"}}},
        crd_messages.MESSAGE_RETENTION,
    ),
    ({"replicas": 3, "tls": {"secretName": "a"}}, crd_messages.MESSAGE_TLS_SECRETS),
    ({"replicas": 3, "tls": {"privateKey": {"algorithm": "RSA", "size": 256}}}, crd_messages.MESSAGE_KEY_SIZE),
    (
        {"replicas": 3, "tls": {"privateKey": {"algorithm": "RSA"}, "secretName": "a", "clientSecretName": "b"}},
        crd_messages.MESSAGE_KEY_SOURCE,
    ),
    (
        {"replicas": 3, "tls": {"issuerRef": {"name": "x"}, "secretName": "a", "clientSecretName": "b"}},
        crd_messages.MESSAGE_TLS_SOURCE,
    ),
    ({"replicas": 3, "tls": {"issuerRef": {"name": "x"}, "useOperatorCA": True}}, crd_messages.MESSAGE_OPERATOR_CA),
]

SCHEMA_VIOLATIONS = [
    {"replicas": 3, "quotas": [{"prefix": "", "maxKeys": 1}]},
    {"replicas": 3, "quotas": [{"prefix": "/a/", "maxBytes": 0}]},
    {"replicas": 3, "quotas": [{"prefix": "/a/", "maxBytes": "100m"}]},
    {"replicas": -1},
    {"replicas": 3, "bootstrap": {"identity": "Adopt"}},
    {"replicas": 3, "bootstrap": {"identity": "new"}},
    {"replicas": 3, "bootstrap": {"follow": {"cutover": True}}},
    {"replicas": 3, "bootstrap": {"follow": {"endpoints": []}}},
    {"replicas": 3, "bootstrap": {"follow": {"endpoints": ["etcd-1:2379"]}}},
    {"replicas": 51},
    {"replicas": "three"},
    {},
    {"replicas": 3, "noSuchField": 1},
    {"replicas": 3, "securityContext": {"runAsUser": 0}},
    {"replicas": 3, "logBuffer": {"medium": "Tape"}},
    {"replicas": 3, "logBuffer": {"medium": "Disk", "minimumDurability": "perhaps"}},
    {"replicas": 3, "nodeLossPolicy": {"replaceAfter": "soon"}},
    {"replicas": 3, "version": "latest"},
    {"replicas": 3, "options": {"autoCompaction": {"retention": "soon"}}},
    {"replicas": 3, "storage": {"size": True}},
    {"replicas": 3, "image": {"digest": "sha256:short"}},
    {"replicas": 3, "image": {"pullSecrets": ["registry"]}},
    {"replicas": 3, "service": {"type": "ExternalName"}},
    {"replicas": 3, "auth": {"users": [{"name": "Shop"}]}},
    {"replicas": 3, "auth": {"users": [{"name": "my.app"}]}},
    {"replicas": 3, "auth": {"users": [{"name": "my_-app"}]}},
    {"replicas": 3, "securityContext": {"runAsNonRoot": False}},
    {"replicas": 3, "auth": {"roles": [{"name": "r", "permissions": [{"access": "All", "key": "a"}]}]}},
    {"replicas": 3, "scheduling": {"topologySpreadConstraints": [{"maxSkew": 1}]}},
    {"replicas": 3, "tls": {"clients": "Off"}},
    {"replicas": 3, "tls": {"names": ["https://db"]}},
]

FORBIDDEN_CHANGES = [
    ({"storage": {"size": "2Gi"}}, {"storage": {"size": "1Gi"}}, crd_messages.MESSAGE_STORAGE_SHRINKS),
    (
        {"version": "0.2.0", "image": {"digest": f"sha256:{'a1' * 32}"}},
        {"version": "0.2.1", "image": {"digest": f"sha256:{'a1' * 32}"}},
        crd_messages.MESSAGE_DIGEST,
    ),
]

CLUSTER_NAMES = [("demo", True), ("a" * 40, True), ("a" * 41, False), ("my.db", False), ("9lives", False)]
