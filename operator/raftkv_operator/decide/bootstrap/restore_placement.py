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
from raftkv_operator.decide.actions.identity import WriteIdentity
from raftkv_operator.decide.cluster_view import ClusterView
from raftkv_operator.decide.decisions import Action, Wait
from raftkv_operator.decide.member_view import MemberView
from raftkv_operator.decide.recovery.restore_in_place import source
from raftkv_operator.observe.object_views import PodView

MAX_EXTRA_MEMBERS: Final = 2
"""Maximum number of members beyond ``spec.replicas`` that are created to get a disk on the backup's host."""
_SCHEDULER_DELAY: Final = timedelta(seconds=30)
"""Time for the scheduler to update its message after a host has become ready."""
_TEMPORARY_OBSTACLES: Final = ("Insufficient", "Too many pods", "were unschedulable")


def member_limit(view: ClusterView) -> int:
    """Returns the maximum number of members that may exist now."""
    restore, replicas = source(view), view.spec.replicas
    if restore is None or not _pending(view):
        return replicas
    if restore.location is None:
        return 0  # the RaftKVBackup may turn out to be on a claim
    return len(_passed_over(view)) + 1 if restore.location.claim_name else replicas


def placement(view: ClusterView, member: MemberView) -> Preparation | None:
    """Returns the placement that adds the backup's volume to the future first member's pod. None for other members."""
    location = _backup_on_claim(view)
    if location is None:
        return None
    candidates = [m.number for m in _candidates(view)]
    chosen = (
        view.cluster_identity.first_member
        if view.cluster_identity.first_member in candidates
        else next(iter(candidates), 0)
    )
    if member.number != chosen:
        return None
    return Preparation.placement(location.claim_name, tuple(location.volumes()))


def passed_over(view: ClusterView, member: MemberView) -> Preparation | None:
    """Returns the mark for a member whose disk is on another host than the backup's volume. None for other members."""
    location = _backup_on_claim(view)
    if location is None or member.set is None:
        return None
    mark, marked = Preparation.passed_over(location.claim_name), _passed_over(view)
    if member.number in marked:
        return mark
    pod, restore = member.pod, source(view)
    current = (restore.title if restore is not None else "", Preparation.placement(location.claim_name, ()).title)
    if pod is None or pod.preparation not in current:
        return None  # the pod was created for another backup
    attempts_left = len(marked) + 1 < view.spec.replicas + MAX_EXTRA_MEMBERS
    return mark if attempts_left and unschedulable(view, member) and _only_obstacle(view, pod) else None


def change_first_member(view: ClusterView) -> Action | None:
    """Chooses another first member, once the previous choice has shown that its disk was never restored (M2).

    The previous choice must report its empty disk from a pod that restores nothing. Its next pod must restore nothing
    either.
    """
    cluster_identity = view.cluster_identity
    old = next((m for m in view.present if m.number == cluster_identity.first_member), None)
    if old is None or old.number not in _passed_over(view) or view.configuration is not None:
        return None
    if not old.empty or old.pod is None or old.set is None or old.pod.preparation != old.set.preparation:
        return None
    new = next((m for m in _candidates(view) if m.entry.bound), None)
    if new is None:
        return None
    message = f"restoring on {new.name}, because the disk of {old.name} is on another host than the backup's volume"
    return WriteIdentity("ChangeFirstMember", replace(cluster_identity, first_member=new.number), message, new.name)


def unschedulable(view: ClusterView, member: MemberView) -> Wait | None:
    """Returns a wait if a pod is unschedulable because its disk and the backup's volume are on different hosts."""
    pod, claim = member.pod, member.claim
    if pod is None or pod.host or not pod.mounts_other_claim or claim is None or not claim.volume:
        return None
    if not pod.has_volume_conflict:
        return None
    return Wait(
        "Preparing",
        f"no host can mount both the disk of {member.name} and the backup's volume. Copy the backup to S3 or to a "
        "volume on the disk's host, and restore from there",
        member.name,
    )


def _only_obstacle(view: ClusterView, pod: PodView) -> bool:
    """Returns whether the volume conflict concerns the member's own host.

    The scheduler also reports the conflict, for all other hosts, while a host that has both volumes is down or full.
    """
    observed = view.observed
    host = observed.placement.hosts.get(observed.placement.disk_hosts.get(pod.number, pod.pinned_to))
    if host is None or not host.usable or host.closed(view.spec):
        return False
    settled = host.since is None or observed.now - host.since >= _SCHEDULER_DELAY
    return settled and not any(message in pod.blocked_reason for message in _TEMPORARY_OBSTACLES)


def _backup_on_claim(view: ClusterView) -> BackupLocation | None:
    """Returns the location of the backup if it is on a claim and has not been restored yet, otherwise None."""
    restore = source(view)
    location = restore.location if restore is not None and _pending(view) else None
    return location if location is not None and location.claim_name else None


def _passed_over(view: ClusterView) -> set[int]:
    location = _backup_on_claim(view)
    if location is None:
        return set()
    title = Preparation.passed_over(location.claim_name).title
    return {m.number for m in view.present if m.set is not None and m.set.preparation == title}


def _candidates(view: ClusterView) -> list[MemberView]:
    marked = _passed_over(view)
    return [m for m in view.present if m.number not in marked]


def _pending(view: ClusterView) -> bool:
    cluster_identity = view.cluster_identity
    return (
        cluster_identity.phase == "Latched"
        and not cluster_identity.origin
        and not any(m.runs_with_identity for m in view.present)
    )
