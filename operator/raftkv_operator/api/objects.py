"""The type of a Kubernetes object as the API returns it.

It has its own module to avoid an import cycle between ``api.types`` and the modules for the parts of the spec.
"""

from __future__ import annotations

from typing import Any

from raftkv_operator.api.crd_status import BackupStatus, ClusterStatus

Object = dict[str, Any]


def cluster_status(cluster: Object) -> ClusterStatus:
    """Returns the status of a RaftKVCluster, with keys that mypy checks."""
    return cluster.get("status") or {}


def backup_status(backup: Object) -> BackupStatus:
    """Returns the status of a RaftKVBackup, with keys that mypy checks."""
    return backup.get("status") or {}
