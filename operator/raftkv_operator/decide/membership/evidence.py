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
from raftkv_operator.api.quantities import quantity
from raftkv_operator.api.types import FINAL, ClusterSpec, ReplacementReason
from raftkv_operator.decide.member_view import MemberView, join
from raftkv_operator.observe.state import Observed

ELECTION: Final = timedelta(seconds=30)
"""Time allowed for an election. A cluster that has no leader for longer is considered to have lost its quorum."""


@dataclass(frozen=True, slots=True)
class Ground:
    """A reason to replace a member."""

    reason: ReplacementReason
    words: str
    since: datetime | None = None
    """When the cause arose, if that is known."""
    urgent: bool = False
    """Whether the grace period is skipped although the cause is not final: the disk is about to be deleted (J8)."""
    open: bool = False
    """Whether the member may still start on another host and thereby show whether its data is lost.

    Until then, the elapsed time is recorded but the member is not replaced.
    """

    @property
    def final(self) -> bool:
        """Whether the cause is irreversible (J4)."""
        return self.reason in FINAL


def ground(seen: Observed, member: MemberView) -> Ground | None:
    """Returns the reason why a member may be replaced, or None. The grace period is not checked here."""
    pod = member.pod
    if not member.entry.bound or member.removed:
        return None
    if vanishing(member):
        gone = _volume_gone(member) or Ground("Gone", "the claim of its disk is being deleted")
        return replace(gone, urgent=True)
    if member.carries_identity:
        return None
    code = seen.last_exit(pod) if pod is not None else None
    # A member that is running again may have been repaired. Its earlier exit code must not cause an irreversible step.
    final = code if pod is not None and not pod.running else None
    if final == constants.EXIT_PROVEN_LOST:
        return Ground("ProvenLost", "acknowledged entries of its log buffer are lost")
    if final == constants.EXIT_CORRUPT:
        return Ground("Corrupt", "its files are corrupt; they are kept")
    if member.active:
        return None
    if member.other_disk or (code == constants.EXIT_ABSENT and not _away_from_home(seen, member)):
        return Ground("Absent", "its disk or log buffer is missing")
    return _volume_gone(member) or host_lost(seen, member)


def named(spec: ClusterSpec, member: MemberView) -> bool:
    """Returns whether ``spec.replaceMembers`` lists this member's ID (J12)."""
    return member.entry.bound and member.entry.member_id in spec.replace_members


def outgrown(spec: ClusterSpec, seen: Observed, member: MemberView) -> Ground | None:
    """Returns the reason why a healthy member needs another disk, or None.

    The member is listed in ``spec.replaceMembers``, or its disk is on a host to be vacated, has the wrong storage
    class, or cannot be resized. No data is at risk, because the member is removed only when its replacement is serving.
    """
    if named(spec, member):
        return Ground("OtherDisk", "spec.replaceMembers names it")
    claim = member.claim
    if claim is None or not claim.volume or not claim.size or not member.entry.bound:
        return None
    host = seen.disk_hosts.get(member.number, "")
    if host in spec.leave_hosts:
        return Ground("OtherDisk", f"its disk lies on host {host}, which scheduling.leaveHosts names")
    if spec.storage_class is not None and claim.storage_class != spec.storage_class:
        return Ground("OtherDisk", f"its disk is of storage class {claim.storage_class}, not {spec.storage_class}")
    if claim.fixed_at != spec.storage_size or not claim.must_ask_for(spec.storage_size):
        return None
    if quantity(claim.size) > quantity(spec.storage_size):
        text = f"its claim asks for {claim.size}, and the API server does not let it ask for {claim.fixed_at} instead"
    else:
        text = f"storage class {claim.storage_class} does not let its disk grow from {claim.size} to {claim.fixed_at}"
    return Ground("OtherDisk", text)


def vanishing(member: MemberView) -> bool:
    """Returns whether a member's disk, and the identity on it, will be deleted when its pod terminates (J8).

    If the claim or volume is already deleted because someone removed a finalizer, the data lasts as long as the pod.
    """
    claim = member.claim
    if claim is None or claim.lost:
        return member.carries_identity
    return claim.deleting and claim.stamped


def _away_from_home(seen: Observed, member: MemberView) -> bool:
    """Returns whether a member's pod is on another host than its log buffer, and could return to that host."""
    home = member.set.host if member.set is not None else ""
    away = member.pod is not None and home not in ("", member.pod.host)
    return away and home in seen.hosts and seen.hosts[home].usable and not seen.is_occupied(home)


def _volume_gone(member: MemberView) -> Ground | None:
    if member.claim is None:
        return Ground("Gone", "the claim of its disk was deleted")
    if member.claim.lost:
        return Ground("Gone", "the volume of its disk was deleted")
    return None


def host_lost(seen: Observed, member: MemberView) -> Ground | None:
    """Returns a reason for replacement if a host that the member depends on is deleted or not ready, otherwise None.

    A member depends on the hosts of its disk, its log buffer and its pod. A pod that is stuck on a host prevents a new
    pod from starting. If the host's state is unknown, a pod that is still terminating after its grace period also
    counts.
    """
    pod, workload = member.pod, member.set
    needs = (
        (seen.disk_hosts.get(member.number, ""), "its disk lies there"),
        (pod.host if pod is not None else "", "its pod hangs there"),
        (workload.host if workload is not None else "", "its log buffer may lie there"),
    )
    for host, why in needs:
        view = seen.hosts.get(host) if host else None
        if view is not None and not view.usable:
            state = "is not ready" if view.exists else "is gone"
            return Ground("Gone", f"host {host} {state}, and {why}", view.since, open=why is needs[-1][1])
    if pod is None or pod.gone_by is None or pod.host in ("", *seen.hosts) or seen.now <= pod.gone_by:
        return None
    return Ground("Gone", f"its pod hangs on host {pod.host} and does not end", pod.gone_by)


def remember(spec: ClusterSpec, seen: Observed) -> Observed:
    """Returns ``seen`` with an updated ``missing_since``: when each member's cause for replacement began (J6).

    Any interruption restarts the timer. Time does not count while the cluster is paused, hibernated or without a
    leader, or while the member is halted or scaled to 0. An election is not an interruption.
    """
    if seen.cluster_identity is None:
        return seen
    kept = {} if _was_unled(seen) else seen.missing_since
    since: dict[int, datetime] = {}
    if not spec.paused and not spec.hibernates:
        for member in join(seen, seen.cluster_identity):
            if ground(seen, member) is None or not _free(member):
                continue
            if seen.configuration is not None or member.number in kept:
                since[member.number] = kept.get(member.number, seen.now)
    return replace(seen, missing_since=since)


def _was_unled(seen: Observed) -> bool:
    """Returns whether the cluster has a leader again after a leaderless period that restarts the replacement timers.

    That is a period longer than an election, or a change of term that the operator did not observe.
    """
    conf = seen.configuration
    if conf is None:
        return False
    if seen.unled_since is not None:
        # The leader may have been lost at any time since the last observation, so count from when it was last seen.
        return seen.led_at is None or seen.now - seen.led_at > ELECTION
    return conf.term != seen.told_term


def due(spec: ClusterSpec, seen: Observed, member: MemberView) -> Ground | None:
    """Returns the reason why a member should be replaced now, or None.

    The cause must be final, be urgent, or have persisted for ``replaceAfter`` (J6).
    """
    found = ground(seen, member)
    if found is not None and (found.final or found.urgent):
        return found
    if seen.disk_hosts.get(member.number) in spec.leave_hosts and member.node is None and not member.active:
        return outgrown(spec, seen, member)  # scheduling.leaveHosts waives the grace period
    if found is None:
        return None
    if found.open:
        return None
    since = seen.missing_since.get(member.number, seen.now)
    return found if seen.now - max(since, found.since or since) >= spec.replace_after else None


def _free(member: MemberView) -> bool:
    return member.set is None or (member.set.replicas > 0 and not member.set.halted)
