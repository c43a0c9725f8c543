"""On what ground a member may be given up: what is known of its disk and its host (J1 to J4), and for how long (J6).

That its pod does not run is no ground. The disk of a member that waits for a host, for an image or for a right setting
is as good as before, and what could not be looked at is not known. The grounds are weighed anew in each pass; only
since when one has stood is remembered, in ``status.members[].missingSince``.
"""

from __future__ import annotations

from dataclasses import dataclass, replace
from datetime import datetime, timedelta
from typing import Final

from raftkv_operator.api import constants
from raftkv_operator.api.quantities import quantity
from raftkv_operator.api.types import FINAL, ClusterSpec, Condemned
from raftkv_operator.decide.member import MemberView, join
from raftkv_operator.observe.views import Observed

ELECTION: Final = timedelta(seconds=30)
"""A cluster that has had no leader for longer than this has lost its quorum; before, it may only be electing one."""


@dataclass(frozen=True, slots=True)
class Ground:
    """What speaks for giving a member up."""

    reason: Condemned
    words: str
    since: datetime | None = None
    """When it came to be, if something says so."""
    urgent: bool = False
    """Whether no patience is due, though it can be taken back: the disk is still there, but not for long (J8)."""
    open: bool = False
    """Whether the member can still show by itself whether it is lost, on another host: until then only the time
    counts."""

    @property
    def final(self) -> bool:
        """Whether nothing can take it back (J4)."""
        return self.reason in FINAL


def ground(seen: Observed, member: MemberView) -> Ground | None:
    """The ground on which a member may be given up, if there is one; patience is not asked here."""
    pod = member.pod
    if not member.entry.bound or member.removed:
        return None
    if vanishing(member):
        gone = _volume_gone(member) or Ground("Gone", "the claim of its disk is being deleted")
        return replace(gone, urgent=True)
    if member.carries_identity:
        return None
    code = seen.last_exit(pod) if pod is not None else None
    # A node that runs again may have been repaired: its earlier word is no ground for what cannot be taken back.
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
    """Whether a person wants this very member replaced (J12)."""
    return member.entry.bound and member.entry.member_id in spec.replace_members


def outgrown(spec: ClusterSpec, seen: Observed, member: MemberView) -> Ground | None:
    """Why a healthy member needs another disk, one of another class, one elsewhere or one that this one cannot grow to;
    None if it does not. Nothing is lost meanwhile: it goes when its replacement serves."""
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
    """Whether the disk of a member goes when its pod ends, and an identity with it (J8).

    Of a claim or volume that is gone already (somebody took a finalizer away) the data are there as long as the pod is.
    """
    claim = member.claim
    if claim is None or claim.lost:
        return member.carries_identity
    return claim.deleting and claim.stamped


def _away_from_home(seen: Observed, member: MemberView) -> bool:
    """Whether a member misses its ring on another host than the one where the ring is, and could go there."""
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
    """Whether a host is gone or not ready on which the member depends: for its disk, its ring, or the pod that hangs
    there, so that no other can start."""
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
    """The same picture, with since when there has been a ground to give each member up (J6): any break begins anew.

    Time in which the cluster was paused or asleep, had no leader, or in which the member was not free to run, does not
    count. An election is no break.
    """
    if seen.latch is None:
        return seen
    kept = {} if _was_unled(seen) else seen.missing_since
    since: dict[int, datetime] = {}
    if not spec.paused and not spec.hibernates:
        for member in join(seen, seen.latch):
            if ground(seen, member) is None or not _free(member):
                continue
            if seen.configuration is not None or member.number in kept:
                since[member.number] = kept.get(member.number, seen.now)
    return replace(seen, missing_since=since)


def _was_unled(seen: Observed) -> bool:
    """Whether a leader answers after a time in which none did, or in which nobody looked while another was elected."""
    conf = seen.configuration
    if conf is None:
        return False
    if seen.unled_since is not None:
        # The leader may have been lost for as long as nobody looked: what counts is when one was last seen.
        return seen.led_at is None or seen.now - seen.led_at > ELECTION
    return conf.term != seen.told_term


def due(spec: ClusterSpec, seen: Observed, member: MemberView) -> Ground | None:
    """The ground on which a member is to be given up now: one that is final or urgent, or has stood long enough
    (J6)."""
    found = ground(seen, member)
    if found is not None and (found.final or found.urgent):
        return found
    if seen.disk_hosts.get(member.number) in spec.leave_hosts and member.node is None and not member.active:
        return outgrown(spec, seen, member)  # a person has said that it need not be waited for
    if found is None:
        return None
    if found.open:
        return None
    since = seen.missing_since.get(member.number, seen.now)
    return found if seen.now - max(since, found.since or since) >= spec.replace_after else None


def _free(member: MemberView) -> bool:
    return member.set is None or (member.set.replicas > 0 and not member.set.halted)
