"""Places the first member of a restore where the backup's volume can be mounted.

A node-local disk is provisioned on the host of the first pod that uses it, and the first member's disk is restored in
place (M1). Its very first pod therefore lists the backup's claim, so that the scheduler picks a host that suits both
volumes. No other member is created until the restore is done, because its pod could occupy that host.
"""

from __future__ import annotations

from raftkv_operator.api.preparation import Preparation
from raftkv_operator.decide.actions import Wait
from raftkv_operator.decide.member import MemberView
from raftkv_operator.decide.picture import Picture
from raftkv_operator.decide.rewinding import source

_VOLUME_CONFLICTS = ("volume node affinity conflict", "PersistentVolume's node affinity")
"""The scheduler's wording before and since Kubernetes 1.32."""


def member_limit(picture: Picture) -> int:
    """The number of members that may be created now."""
    restore, replicas = source(picture), picture.spec.replicas
    if restore is None or not _pending(picture):
        return replicas
    if restore.location is None:
        return 0  # the RaftKVBackup may turn out to be on a claim
    return min(replicas, 1) if restore.location.claim_name else replicas


def placement(picture: Picture, member: MemberView) -> Preparation | None:
    """The backup's volume for the pod of the future first member; None for any other pod."""
    restore = source(picture)
    if restore is None or restore.location is None or not restore.location.claim_name or not _pending(picture):
        return None
    if member.number != (picture.latch.founder or picture.present[0].number):
        return None
    return Preparation.placement(restore.location.claim_name, tuple(restore.location.volumes()))


def unschedulable(picture: Picture, member: MemberView) -> Wait | None:
    """Explains a pod whose disk is already bound to another host than the backup's volume."""
    pod, claim = member.pod, member.claim
    if pod is None or pod.host or not pod.borrows or claim is None or not claim.volume:
        return None
    if not any(words in pod.held_up for words in _VOLUME_CONFLICTS):
        return None
    return Wait(
        "Preparing",
        f"no host can mount both the disk of {member.name} and the backup's volume. Copy the backup to S3 or to a "
        "volume on the disk's host, and restore from there",
        member.name,
    )


def _pending(picture: Picture) -> bool:
    latch = picture.latch
    return latch.phase == "Latched" and not latch.origin and not any(m.carries_identity for m in picture.present)
