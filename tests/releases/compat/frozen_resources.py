"""Creates the Kubernetes objects that `make freeze-release` saves, using the release's operator and members.

One file per release holds two lists. `running` has a cluster, a backup schedule, its first backup, and the objects that
the operator created for them. `retained` has the objects that remained after the cluster was deleted. The Secrets
protect only this playground, which no longer exists.
"""

from __future__ import annotations

import json
import lzma
from pathlib import Path
from typing import Any

from tests.deployment.e2e.kube import NAME, START_SECONDS, Kubectl, settled, wait_until

RESOURCES = Path(__file__).parent / "resources"
SPEC = {
    "replicas": 3,
    "logBuffer": {
        "medium": "LocalDisk",
        "size": "8Mi",
        "minimumDurability": "process",
        "source": {"volumeClaimTemplate": {"spec": {"storageClassName": "local"}}},
    },
    "storage": {"retentionPolicy": {"whenDeleted": "Retain"}},
    "tls": {},
    "auth": {
        "roles": [{"name": "shop", "permissions": [{"prefix": "shop/"}]}],
        "users": [{"name": "shop", "roles": ["shop"]}],
    },
}
_SCHEDULE = {"cluster": NAME, "schedule": "0 2 1 1 *", "immediate": True, "to": {"volume": {"claimName": "backups"}}}
_BACKUP_CLAIM = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}
_KINDS = "raftkvclusters,statefulsets,services,poddisruptionbudgets,secrets,persistentvolumeclaims"

Object = dict[str, Any]


def _object(api_version: str, kind: str, name: str, spec: Object) -> Object:
    return {"apiVersion": api_version, "kind": kind, "metadata": {"name": name}, "spec": spec}


def _list(kubectl: Kubectl, kinds: str) -> list[Object]:
    items: list[Object] = kubectl.get(kinds)["items"]
    return items


def back_up(kubectl: Kubectl) -> list[Object]:
    """Returns a schedule and its completed first backup."""

    def is_recorded() -> bool:
        return bool(kubectl.get("raftkvbackupschedules", "yearly")["status"]["lastSuccessfulTime"])

    kubectl.apply(
        _object("v1", "PersistentVolumeClaim", "backups", _BACKUP_CLAIM),
        _object("raftkv.dev/v1alpha1", "RaftKVBackupSchedule", "yearly", _SCHEDULE),
    )
    wait_until("the first backup", is_recorded, START_SECONDS)
    return _list(kubectl, "raftkvbackupschedules,raftkvbackups")


def freeze(into: Path, kubectl: Kubectl, spec: Object) -> None:
    """Creates the file `into` with the operator that runs on `kubectl`'s cluster."""
    kubectl.apply(_object("raftkv.dev/v1alpha1", "RaftKVCluster", NAME, spec))
    wait_until("the cluster", lambda: settled(kubectl, spec["replicas"]), START_SECONDS)
    running = [*back_up(kubectl), *_list(kubectl, _KINDS)]
    kubectl.delete("raftkvclusters", NAME)
    wait_until("the garbage collector", lambda: not _list(kubectl, "statefulsets,poddisruptionbudgets"), START_SECONDS)
    into.parent.mkdir(exist_ok=True)
    into.write_bytes(lzma.compress(json.dumps({"running": running, "retained": _list(kubectl, _KINDS)}).encode()))
