"""A frozen copy of the pod template hash of release 0.1.0.

The 0.1.0 operator hashes the pod that it would build, compares that with the hash on each pod, and restarts the member
if they differ. As long as every pod carries the matching hash, the operator can be rolled back to 0.1.0 without
restarting any member. This module therefore reproduces that release's pod exactly, whatever the current pod looks like.
It must not share code with ``resources.member``, and it must never change.
"""

from __future__ import annotations

import hashlib
import json
from typing import Any

from raftkv_operator.api.types import ClusterSpec, Object


def template_hash(spec: ClusterSpec) -> str:
    """Returns the value that release 0.1.0 writes to ``raftkv.dev/template-hash`` for this spec."""
    text = json.dumps(_pod(spec), sort_keys=True, separators=(",", ":"))
    return hashlib.sha256(text.encode()).hexdigest()[:16]


def _pod(spec: ClusterSpec) -> Object:
    ring = spec.log_buffer_path
    volumes: list[Any] = [
        {"name": "data", "persistentVolumeClaim": {"claimName": "data-cluster-0"}},
        {"name": "admin", "secret": {"secretName": "cluster-admin", "defaultMode": 0o440}},
        *([{"name": "ring", "hostPath": {"path": ring, "type": "Directory"}}] if ring else []),
    ]
    return {
        "automountServiceAccountToken": False,
        "enableServiceLinks": False,
        "terminationGracePeriodSeconds": 60,
        "securityContext": {
            "runAsNonRoot": True,
            "runAsUser": 65532,
            "runAsGroup": 65532,
            "fsGroup": 65532,
            "fsGroupChangePolicy": "OnRootMismatch",
            "seccompProfile": {"type": "RuntimeDefault"},
        },
        "affinity": {"podAntiAffinity": _apart(spec)},
        **({"nodeSelector": dict(spec.node_selector)} if spec.node_selector else {}),
        **({"tolerations": [dict(t) for t in spec.tolerations]} if spec.tolerations else {}),
        "containers": [_container(spec)],
        "volumes": volumes,
    }


def _apart(spec: ClusterSpec) -> Object:
    labels = {"app.kubernetes.io/managed-by": "raftkv-operator", "raftkv.dev/cluster": "cluster"}
    term = {"labelSelector": {"matchLabels": labels}, "topologyKey": "kubernetes.io/hostname"}
    if spec.anti_affinity == "Required":
        return {"requiredDuringSchedulingIgnoredDuringExecution": [term]}
    return {"preferredDuringSchedulingIgnoredDuringExecution": [{"weight": 100, "podAffinityTerm": term}]}


def _container(spec: ClusterSpec) -> Object:
    mounts: list[Any] = [
        {"name": "data", "mountPath": "/var/lib/raftkv"},
        {"name": "admin", "mountPath": "/etc/raftkv/admin", "readOnly": True},
        *([{"name": "ring", "mountPath": "/mnt/raftkv-ring"}] if spec.log_buffer_path else []),
    ]
    return {
        "name": "node",
        "image": f"{spec.image_repository}:{spec.version}",
        "imagePullPolicy": spec.image_pull_policy,
        "args": _arguments(spec),
        "env": [
            {"name": "POD_IP", "valueFrom": {"fieldRef": {"fieldPath": "status.podIP"}}},
            {"name": "POD_NAME", "valueFrom": {"fieldRef": {"fieldPath": "metadata.name"}}},
            {"name": "NODE_NAME", "valueFrom": {"fieldRef": {"fieldPath": "spec.nodeName"}}},
        ],
        "ports": [
            {"name": "client", "containerPort": 2379, "protocol": "TCP"},
            {"name": "peer", "containerPort": 2380, "protocol": "TCP"},
            {"name": "metrics", "containerPort": 2381, "protocol": "TCP"},
        ],
        "startupProbe": _probe("/livez", 1, 600),
        "livenessProbe": _probe("/livez", 10, 6),
        "readinessProbe": _probe("/readyz", 1, 2),
        "resources": dict(spec.resources),
        "securityContext": {
            "allowPrivilegeEscalation": False,
            "readOnlyRootFilesystem": True,
            "capabilities": {"drop": ["ALL"]},
        },
        "terminationMessagePolicy": "FallbackToLogsOnError",
        "volumeMounts": mounts,
    }


def _arguments(spec: ClusterSpec) -> list[str]:
    host = "cluster-0-0.cluster-peers.namespace.svc"
    ring = [
        "--adr-path=/mnt/raftkv-ring",
        f"--adr-size={spec.ring_size}",
        f"--adr-drain-interval={spec.drain_milliseconds}ms",
        f"--adr-drain-size={spec.drain_size}",
    ]
    return [
        "node",
        "--operated",
        "--name=cluster-0",
        "--number=0",
        "--host-name=$(NODE_NAME)",
        "--namespace=namespace",
        "--cluster-name=cluster",
        "--data-dir=/var/lib/raftkv",
        f"--minimum-durability={spec.minimum_durability}",
        "--listen-client-urls=http://$(POD_IP):2379",
        "--listen-peer-urls=http://$(POD_IP):2380",
        "--listen-metrics-urls=http://$(POD_IP):2381",
        f"--advertise-client-urls=http://{host}:2379",
        f"--initial-advertise-peer-urls=http://{host}:2380",
        "--admin-token-file=/etc/raftkv/admin/token",
        f"--heartbeat-interval={spec.heartbeat_milliseconds}",
        f"--election-timeout={spec.election_milliseconds}",
        *(ring if spec.log_buffer_path else ()),
    ]


def _probe(path: str, period: int, failures: int) -> Object:
    return {
        "httpGet": {"path": path, "port": 2381, "scheme": "HTTP"},
        "periodSeconds": period,
        "timeoutSeconds": 2,
        "failureThreshold": failures,
    }
