"""The evidence that justifies replacing a member (J1 to J4), and how long it must persist (J6).

Only facts about a member's disk or host count as evidence. A pod that is not running is not evidence, because the disk
of a member that waits for a host, an image or a corrected setting is intact. State that the operator cannot read is not
evidence either.

The evidence is evaluated again in every pass. Only the time at which it first appeared is stored, in
``status.members[].missingSince``.
"""

from __future__ import annotations

from dataclasses import dataclass, replace
from datetime import datetime, timedelta
from typing import Final

from raftkv_operator.api import constants
from raftkv_operator.api.types import FINAL, MIN_REPLACE_AFTER, ClusterSpec, ReplacementReason
from raftkv_operator.decide.member_view import MemberView, member_views
from raftkv_operator.decide.storage.buffer_move import can_leave_claim
from raftkv_operator.observe.missing_paths import missing_path
from raftkv_operator.observe.state import Observed

ELECTION_GRACE_PERIOD: Final = timedelta(seconds=30)
"""Time allowed for an election. A cluster that has no leader for longer is considered to have lost its quorum."""


@dataclass(frozen=True, slots=True)
class ReplacementCause:
    """A reason to replace a member."""

    reason: ReplacementReason
    message: str
    since: datetime | None = None
    """When the cause arose, if that is known."""
    urgent: bool = False
    """Whether the grace period is skipped although the cause is not final.

    Either the disk is about to be deleted (J8), or the log buffer was in memory and cannot come back (J13).
    """
    volatile: bool = False
    """Whether the member's log buffer is in the memory of a lost host. The minimum grace period then applies (J13)."""
    open: bool = False
    """Whether the member must first try another host, or its claim must first be marked to be kept.

    Until then, the elapsed time is recorded but the member is not replaced.
    """
    resize_refused: bool = False
    """Whether the only cause is a rejected resize, so that an accepted one cancels the replacement (J24)."""

    @property
    def final(self) -> bool:
        """Whether the cause is irreversible (J4)."""
        return self.reason in FINAL


_FINAL_EXITS: Final = {
    constants.EXIT_PROVEN_LOST: ReplacementCause("ProvenLost", "its log buffer has lost acknowledged entries"),
    constants.EXIT_CORRUPT: ReplacementCause("Corrupt", "its data files are corrupt (they are kept for inspection)"),
}
"""The exit codes by which a member proves that its data is lost (J4)."""


def replacement_cause(observed: Observed, member: MemberView) -> ReplacementCause | None:
    """Returns the reason why a member may be replaced, or None. The grace period is not checked here."""
    pod = member.pod
    if not member.entry.bound or member.removed:
        return None
    if disk_being_deleted(member):
        gone = _volume_gone(member) or ReplacementCause("Gone", "its claim is being deleted")
        return replace(gone, urgent=True)
    if member.runs_with_identity:
        return None
    code = observed.last_exit(pod) if pod is not None else None
    # A member that is running again may have been repaired. Its earlier exit code must not cause an irreversible step.
    if pod is not None and not pod.running and code in _FINAL_EXITS:
        return _FINAL_EXITS[code]
    return None if member.active else _missing_storage(observed, member, code)


def _missing_storage(observed: Observed, member: MemberView, exit_code: int | None) -> ReplacementCause | None:
    """Returns the evidence that the disk, the log buffer or the host of an unresponsive member is missing."""
    volatile = member.pod is not None and member.pod.log_buffer.volatile
    absent = exit_code == constants.EXIT_ABSENT and not member.has_other_buffer
    if absent and volatile:
        return ReplacementCause("Absent", "its log buffer in memory was lost before it was drained", urgent=True)
    if member.other_disk or (absent and not _away_from_buffer(observed, member)):
        return ReplacementCause("Absent", "its disk or log buffer is missing")
    buffer_claim = observed.next_buffer_claim(member.number)
    if buffer_claim is not None and buffer_claim.lost:
        return ReplacementCause("Gone", "the PersistentVolume of its log buffer was deleted")
    lost = host_lost(observed, member)
    if lost is not None and volatile:
        lost = replace(lost, volatile=True)
    return _volume_gone(member) or lost or _path_gone(observed, member)


def _path_gone(observed: Observed, member: MemberView) -> ReplacementCause | None:
    if member.pod is None or member.claim is None or not missing_path(observed, member.number):
        return None
    text = f"its directory is missing on host {member.pod.host} ({observed.blocked_reason(member.number)})"
    return ReplacementCause("Absent", text, open=not member.claim.path_missing)


def named(spec: ClusterSpec, member: MemberView) -> bool:
    """Returns whether ``spec.replaceMembers`` lists this member's ID (J12)."""
    return member.entry.bound and member.entry.member_id in spec.replace_members


def has_failing_disk(observed: Observed, member: MemberView) -> bool:
    """Returns whether a member reports that its data was damaged repeatedly (J15)."""
    report = observed.health.integrity.get(member.number)
    return member.entry.bound and report is not None and report.repeated_damage


def needs_new_disk(spec: ClusterSpec, observed: Observed, member: MemberView) -> ReplacementCause | None:
    """Returns the reason why a healthy member needs another disk, or None.

    The member is listed in ``spec.replaceMembers``, or its disk is failing, is on a host to be vacated, has the wrong
    storage class, or cannot be resized. The member is removed only when its replacement is serving.
    """
    if named(spec, member):
        return ReplacementCause("OtherDisk", "it is listed in spec.replaceMembers")
    if has_failing_disk(observed, member):
        return ReplacementCause("OtherDisk", "its data was damaged repeatedly")
    claim = member.claim
    if claim is None or not claim.volume or not claim.size or not member.entry.bound:
        return None
    host = observed.placement.disk_hosts.get(member.number, "")
    if host in spec.leave_hosts and not can_leave_claim(spec, observed, member):
        return ReplacementCause("OtherDisk", f"its disk is on host {host}, which is listed in scheduling.leaveHosts")
    if spec.storage_class is not None and not claim.has_class(spec.storage_class):
        return ReplacementCause(
            "OtherDisk", f"its disk has storage class {claim.storage_class}, but the spec requires {spec.storage_class}"
        )
    if not claim.is_refused(spec.storage_size):
        return None
    if claim.requests_more_than(spec.storage_size):
        text = (
            f"its claim requests {claim.size}, and the API server does not allow lowering the request to "
            f"{claim.denied_size}"
        )
    else:
        text = (
            f"storage class {claim.storage_class} does not allow expanding its disk from {claim.size} to "
            f"{claim.denied_size} without allowVolumeExpansion"
        )
    return ReplacementCause("OtherDisk", text, resize_refused=True)


def disk_being_deleted(member: MemberView) -> bool:
    """Returns whether a member's disk, and the identity on it, will be deleted when its pod terminates (J8).

    If the claim or volume is already deleted because someone removed a finalizer, the data lasts as long as the pod.
    """
    claim = member.claim
    if claim is None or claim.lost:
        return member.runs_with_identity
    return claim.deleting and claim.annotated


def _away_from_buffer(observed: Observed, member: MemberView) -> bool:
    """Returns whether a member's pod is on another host than its log buffer, and could return to that host."""
    buffer_host = member.set.host if member.set is not None else ""
    away = member.pod is not None and buffer_host not in ("", member.pod.host)
    return (
        away
        and buffer_host in observed.placement.hosts
        and observed.placement.hosts[buffer_host].usable
        and not observed.is_occupied(buffer_host)
    )


def _volume_gone(member: MemberView) -> ReplacementCause | None:
    if member.claim is None:
        return ReplacementCause("Gone", "its claim was deleted")
    if member.claim.lost:
        return ReplacementCause("Gone", "its PersistentVolume was deleted")
    return None


def host_lost(observed: Observed, member: MemberView) -> ReplacementCause | None:
    """Returns a reason for replacement if a host that the member depends on is deleted or not ready, otherwise None.

    A member depends on the hosts of its disk, its log buffer and its pod. A pod that is stuck on a host prevents a new
    pod from starting. If the host's state is unknown, a pod that is still terminating after its grace period also
    counts.
    """
    pod, workload = member.pod, member.set
    local_volume = "log buffer" if member.number in observed.placement.buffer_hosts else "disk"
    needs = (
        (observed.placement.disk_hosts.get(member.number, ""), f"the member's {local_volume} is on that host"),
        (pod.host if pod is not None else "", "the member's pod is stuck on that host"),
        (workload.host if workload is not None else "", "the member's log buffer may be on that host"),
    )
    for host, why in needs:
        host_view = observed.placement.hosts.get(host) if host else None
        if host_view is not None and not host_view.usable:
            state = "is not ready" if host_view.exists else "no longer exists"
            return ReplacementCause(
                "Gone", f"host {host} {state}, and {why}", host_view.since, open=why is needs[-1][1]
            )
    if (
        pod is None
        or pod.deletion_deadline is None
        or pod.host in ("", *observed.placement.hosts)
        or observed.now <= pod.deletion_deadline
    ):
        return None
    return ReplacementCause("Gone", f"its pod is stuck terminating on host {pod.host}", pod.deletion_deadline)


def track_missing_since(spec: ClusterSpec, observed: Observed) -> dict[int, datetime]:
    """Returns the updated ``missing_since``: when each member's cause for replacement began (J6).

    Any interruption restarts the timer. Time does not count while the cluster is paused, hibernated or without a
    leader, or while the member is halted or scaled to 0. An election is not an interruption.
    """
    if observed.cluster_identity is None:
        return dict(observed.history.missing_since)
    kept = {} if _was_leaderless(observed) else observed.history.missing_since
    since: dict[int, datetime] = {}
    if not spec.paused and not spec.hibernates:
        for member in member_views(observed, observed.cluster_identity):
            if replacement_cause(observed, member) is None or not _may_run(member):
                continue
            if observed.configuration is not None or member.number in kept:
                since[member.number] = kept.get(member.number, observed.now)
    return since


def _was_leaderless(observed: Observed) -> bool:
    """Returns whether the cluster has a leader again after a leaderless period that restarts the replacement timers.

    That is a period longer than an election, or a change of term that the operator did not observe. An unchanged term
    proves that the leader has stayed in office, and that only the operator's calls have failed.
    """
    conf = observed.configuration
    if conf is None or conf.term == observed.history.recorded_term:
        return False
    # The leader may have been lost at any time since the last observation, so count from when it was last seen.
    seen_at = observed.history.leader_seen_at
    return not observed.history.missed_leader or seen_at is None or observed.now - seen_at > ELECTION_GRACE_PERIOD


def due(spec: ClusterSpec, observed: Observed, member: MemberView) -> ReplacementCause | None:
    """Returns the reason why a member should be replaced now, or None.

    The cause must be final, be urgent, or have persisted for ``replaceAfter`` (J6).
    """
    found = replacement_cause(observed, member)
    if found is not None and (found.final or found.urgent):
        return found
    if (
        observed.placement.disk_hosts.get(member.number) in spec.leave_hosts
        and member.node is None
        and not member.active
    ):
        return needs_new_disk(spec, observed, member)  # scheduling.leaveHosts waives the grace period
    if found is None:
        return None
    if found.open:
        return None
    since = observed.history.missing_since.get(member.number, observed.now)
    grace_period = MIN_REPLACE_AFTER if found.volatile else spec.replace_after
    return found if observed.now - max(since, found.since or since) >= grace_period else None


def _may_run(member: MemberView) -> bool:
    return member.set is None or (member.set.replicas > 0 and not member.set.halted)
