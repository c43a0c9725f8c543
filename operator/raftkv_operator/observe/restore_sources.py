"""Reads the RaftKVBackups that a restore depends on: its source, and the final backup of a restore in place."""

from __future__ import annotations

from dataclasses import replace

from raftkv_operator.api.last_backup import LABEL, LastBackup
from raftkv_operator.api.restore import Restore
from raftkv_operator.api.types import ClusterIdentity, ClusterSpec, Object, hex_id
from raftkv_operator.observe.interfaces import BACKUPS, Kube, KubeError


async def located(kube: Kube, spec: ClusterSpec, cluster: Object) -> ClusterSpec:
    """Returns ``spec`` with each restore source that names a RaftKVBackup resolved to that backup's location.

    ``bootstrap.restore`` is resolved only until the cluster is opened to clients. ``recovery.backTo`` is resolved while
    it applies to this cluster, or to its predecessor until this cluster is opened.
    """
    cluster_identity, namespace = ClusterIdentity.parse(cluster.get("status") or {}), cluster["metadata"]["namespace"]
    opened, request = cluster_identity is not None and cluster_identity.phase == "Opened", spec.recovery

    async def found(restore: Restore) -> Restore:
        return restore.located(await kube.get(BACKUPS, namespace, restore.backup)) if restore.backup else restore

    if spec.restore is not None and not opened:
        spec = replace(spec, restore=await found(spec.restore))
    if cluster_identity is None or request is None or request.back_to is None:
        return spec
    if request.cluster_id == cluster_identity.cluster_id or (
        request.cluster_id == cluster_identity.abandoned and not opened
    ):
        return replace(spec, recovery=replace(request, back_to=await found(request.back_to)))
    return spec


async def last_backup(kube: Kube, spec: ClusterSpec, cluster: Object) -> LastBackup | None:
    """Returns the newest final backup of a cluster that is to be restored in place.

    Returns None if there is none, or if ``spec.recovery.backTo`` does not apply to this cluster.
    """
    cluster_identity, request = ClusterIdentity.parse(cluster.get("status") or {}), spec.recovery
    if cluster_identity is None or cluster_identity.phase != "Opened" or request is None or request.back_to is None:
        return None
    if request.cluster_id != cluster_identity.cluster_id:
        return None
    try:
        text = f"{LABEL}={hex_id(cluster_identity.cluster_id)}"
        return LastBackup.newest(await kube.select(BACKUPS, cluster["metadata"]["namespace"], text))
    except KubeError as error:
        if error.code != 404:
            raise
        return None  # The RaftKVBackup CRD is not installed. Creating a backup will report that.
