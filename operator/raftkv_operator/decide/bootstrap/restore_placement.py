"""Places the first member of a restore where the backup's volume can be mounted.

A node-local disk is provisioned on the host of the first pod that uses it, and the first member's disk is restored in
place (M1). Its very first pod therefore lists the backup's claim, so that the scheduler picks a host that suits both
volumes. No other member is created until the restore is done, because its pod could occupy that host.

A disk can still be bound to another host: the spec named another backup at first, or the storage class binds
immediately. That member is passed over. Its StatefulSet records this, its pod starts without the backup, and it joins
later as a learner. The next member is tried, and a new one is added when none is left. No disk is deleted for this.
Members beyond ``spec.replicas`` are removed after the restore, as in any scale-in (M10).
"""

from __future__ import annotations

from dataclasses import replace
from datetime import timedelta
from typing import Final

from raftkv_operator.api.location import BackupLocation
from raftkv_operator.api.preparation import Preparation
from raftkv_operator.decide.actions.identity import WriteLatch
from raftkv_operator.decide.cluster_view import Picture
from raftkv_operator.decide.decisions import Action, Wait
from raftkv_operator.decide.member_view import MemberView
from raftkv_operator.decide.recovery.restore_in_place import source
from raftkv_operator.observe.object_views import PodView

MAX_EXTRA_MEMBERS: Final = 2
"""Maximum number of members beyond ``spec.replicas`` that are created to get a disk on the backup's host."""
_SCHEDULER_DELAY: Final = timedelta(seconds=30)
"""Time for the scheduler to update its message after a host has become ready."""
_TEMPORARY_OBSTACLES: Final = ("Insufficient", "Too many pods", "were unschedulable")
_VOLUME_CONFLICTS = ("volume node affinity conflict", "PersistentVolume's node affinity")
"""The scheduler's wording before and since Kubernetes 1.32."""


def member_limit(picture: Picture) -> int:
    """Returns the maximum number of members that may exist now."""
    restore, replicas = source(picture), picture.spec.replicas
    if restore is None or not _pending(picture):
        return replicas
    if restore.location is None:
        return 0  # the RaftKVBackup may turn out to be on a claim
    return len(_passed_over(picture)) + 1 if restore.location.claim_name else replicas


def placement(picture: Picture, member: MemberView) -> Preparation | None:
    """Returns the placement that adds the backup's volume to the future first member's pod. None for other members."""
    location = _backup_on_claim(picture)
    if location is None:
        return None
    candidates = [m.number for m in _candidates(picture)]
    chosen = (
        picture.cluster_identity.first_member
        if picture.cluster_identity.first_member in candidates
        else next(iter(candidates), 0)
    )
    if member.number != chosen:
        return None
    return Preparation.placement(location.claim_name, tuple(location.volumes()))


def passed_over(picture: Picture, member: MemberView) -> Preparation | None:
    """Returns the mark for a member whose disk is on another host than the backup's volume. None for other members."""
    location = _backup_on_claim(picture)
    if location is None or member.set is None:
        return None
    mark, marked = Preparation.passed_over(location.claim_name), _passed_over(picture)
    if member.number in marked:
        return mark
    pod, restore = member.pod, source(picture)
    current = (restore.title if restore is not None else "", Preparation.placement(location.claim_name, ()).title)
    if pod is None or pod.preparation not in current:
        return None  # the pod was created for another backup
    attempts_left = len(marked) + 1 < picture.spec.replicas + MAX_EXTRA_MEMBERS
    return mark if attempts_left and unschedulable(picture, member) and _only_obstacle(picture, pod) else None


def change_first_member(picture: Picture) -> Action | None:
    """Chooses another first member, once the previous choice has shown that its disk was never restored (M2).

    The previous choice must report its empty disk from a pod that restores nothing. Its next pod must restore nothing
    either.
    """
    cluster_identity = picture.cluster_identity
    old = next((m for m in picture.present if m.number == cluster_identity.first_member), None)
    if old is None or old.number not in _passed_over(picture) or picture.configuration is not None:
        return None
    if not old.empty or old.pod is None or old.set is None or old.pod.preparation != old.set.preparation:
        return None
    new = next((m for m in _candidates(picture) if m.entry.bound), None)
    if new is None:
        return None
    words = f"restoring on {new.name}, because the disk of {old.name} is on another host than the backup's volume"
    return WriteLatch("ChangeFirstMember", replace(cluster_identity, first_member=new.number), words, new.name)


def unschedulable(picture: Picture, member: MemberView) -> Wait | None:
    """Returns a wait if a pod is unschedulable because its disk and the backup's volume are on different hosts."""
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


def _only_obstacle(picture: Picture, pod: PodView) -> bool:
    """Returns whether the volume conflict concerns the member's own host.

    The scheduler also reports the conflict, for all other hosts, while a host that has both volumes is down or full.
    """
    seen = picture.seen
    host = seen.hosts.get(seen.disk_hosts.get(pod.number, pod.pinned_to))
    if host is None or not host.usable or host.closed(picture.spec):
        return False
    settled = host.since is None or seen.now - host.since >= _SCHEDULER_DELAY
    return settled and not any(words in pod.held_up for words in _TEMPORARY_OBSTACLES)


def _backup_on_claim(picture: Picture) -> BackupLocation | None:
    """Returns the location of the backup if it is on a claim and has not been restored yet, otherwise None."""
    restore = source(picture)
    location = restore.location if restore is not None and _pending(picture) else None
    return location if location is not None and location.claim_name else None


def _passed_over(picture: Picture) -> set[int]:
    location = _backup_on_claim(picture)
    if location is None:
        return set()
    title = Preparation.passed_over(location.claim_name).title
    return {m.number for m in picture.present if m.set is not None and m.set.preparation == title}


def _candidates(picture: Picture) -> list[MemberView]:
    marked = _passed_over(picture)
    return [m for m in picture.present if m.number not in marked]


def _pending(picture: Picture) -> bool:
    cluster_identity = picture.cluster_identity
    return (
        cluster_identity.phase == "Latched"
        and not cluster_identity.origin
        and not any(m.carries_identity for m in picture.present)
    )
