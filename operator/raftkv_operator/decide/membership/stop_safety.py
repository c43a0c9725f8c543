"""The safety check before any member is stopped (J7, J8), and the choice of members to stop to free a host (J5).

The check applies to every kind of stop (restart, halt, replacement or hibernation), regardless of earlier decisions. A
stop must not remove a vote that the quorum needs, and must not cause a disk to be deleted with its pod.
"""

from __future__ import annotations

from datetime import timedelta
from typing import Final

from raftkv_operator.api import constants
from raftkv_operator.decide.cluster_view import Picture
from raftkv_operator.decide.member_view import MemberView
from raftkv_operator.decide.membership.evidence import ELECTION, vanishing

RESTART_TIMEOUT: Final = timedelta(minutes=3)
"""A member that has been unready for longer is no longer assumed to be restarting."""


def objection(picture: Picture, member: MemberView, *, pause: bool = False) -> str:
    """Returns the reason why a member must not be stopped now, as a clause. Empty if it may be stopped.

    ``pause`` skips the quorum check. It is set if the outage is intended (hibernation or a user's request), or if the
    member is down and is restarted immediately. The disk check always applies.
    """
    if vanishing(member):
        return "the claim of its disk is being deleted, and the disk would go with its pod"
    if pause or not picture.may_vote(member):
        return ""
    conf = picture.configuration
    if conf is None:
        return "it may have a vote, and no leader says that there is a quorum without it"
    if conf.changing:
        return "the members are being changed"
    lives = member.active or member.entry.member_id == conf.leader_id
    return "there is no quorum without it" if conf.live_voters - lives < conf.quorum else ""


def stays_stopped(picture: Picture, member: MemberView, *, guest: bool) -> bool:
    """Returns whether a member that should be stopped is to have no pod now.

    A running member is stopped only if ``objection`` allows it. A stopped member is started again if the quorum is lost
    and it may be a voter, unless its loss is final (J4) or it was stopped to free another member's host (``guest``).
    """
    if member.set is not None and member.set.replicas:
        return not objection(picture, member, pause=guest)
    return guest or member.entry.final or not (picture.unled and picture.may_vote(member))


def guests(picture: Picture) -> frozenset[int]:
    """Returns the numbers of members that cannot run on their current host and keep another member off it.

    The other member needs that host because its disk or log buffer is there. A member whose host is lost tries other
    hosts (see ``workloads``). If it reports a missing log buffer on such a host, it only blocks the member that belongs
    there. Stopping it does not affect the quorum, with or without a leader.
    """
    wanted = {_place(picture, m) for m in picture.present if _needs_host(m)}
    usable = {host for host in wanted if host in picture.seen.hosts and picture.seen.hosts[host].usable}
    found = set()
    for member in picture.present:
        workload, pod = member.set, member.pod
        if workload is None or not workload.host or workload.pinned_to or member.node is not None:
            continue
        in_the_way = pod is not None and pod.exit_code == constants.EXIT_ABSENT and pod.host in usable
        if in_the_way or (usable and not workload.replicas):
            found.add(member.number)
    return frozenset(found)


def making_room(picture: Picture) -> frozenset[int]:
    """Returns the numbers of non-voting members that must stay stopped, so that other members can have their hosts.

    While there is no leader, non-voting members yield their hosts to voters that need one. A voter may need the host of
    its disk or log buffer, or any host if it could not be scheduled. The stopped members are started again when a
    leader responds. Removing them would also require a leader (M10).

    A member without an identity also stays stopped while the cluster wakes. It could take the host of a member that is
    being awaited, and no member joins or leaves until that member is awake (M17).
    """
    new = frozenset(m.number for m in picture.present if picture.cluster_identity.hibernated and not m.entry.bound)
    new |= _after_rolling_restart(picture)
    return new | _giving_way(picture) if picture.unled else new


def _after_rolling_restart(picture: Picture) -> frozenset[int]:
    """Returns the unschedulable new members to hold back while ``antiAffinity`` changes to ``Preferred``.

    The other members are restarting from ``Required``. The new members' pods would all be scheduled on the first host
    that admits them, and a node-local volume would keep them there. They are held back only while that rolling restart
    can finish without them.
    """
    if picture.spec.anti_affinity == "Required" or picture.doomed or len(picture.sound) < len(picture.present):
        return frozenset()
    old = [m for m in picture.sound if m.entry.bound]
    if sum(map(picture.may_vote, old)) < 2 or any(picture.seen.unready_for(m.number) > RESTART_TIMEOUT for m in old):
        return frozenset()
    new = [m for m in picture.sound if not m.entry.bound and m.set is not None]
    stopped = {m.number for m in new if m.set is not None and not m.set.replicas}
    if any(m.pod is not None and m.pod.host and m.pod.keeps_apart for m in old):
        return frozenset(stopped | {m.number for m in new if m.pod is not None and m.pod.held_up and not m.pod.host})
    # The scheduler can only spread the new members once the last restarted one is back on its host.
    return frozenset() if all(map(_host, old)) else frozenset(stopped)


def _giving_way(picture: Picture) -> frozenset[int]:
    idle = [m for m in picture.present if m.set is not None and not picture.may_vote(m)]
    waiting = [m for m in picture.present if picture.may_vote(m) and _needs_host(m) and _is_late(picture, m)]
    stopped = {m.number for m in idle if m.set is not None and not m.set.replicas}
    if not waiting:
        return frozenset(stopped)
    found = stopped | {m.number for m in idle if not _host(m)}
    places = [_place(picture, m) for m in waiting]
    found |= {m.number for m in idle if _host(m) in places}
    # A voter that can run on any host needs only one host to be freed.
    others = sorted((m.number for m in idle if m.number not in found), reverse=True)
    return frozenset(found | set(others[: max(0, places.count("") - len(stopped))]))


def _needs_host(member: MemberView) -> bool:
    return member.claim is not None and not member.entry.replacement_reason and not _host(member)


def _is_late(picture: Picture, member: MemberView) -> bool:
    return picture.seen.unready_for(member.number) > ELECTION


def _host(member: MemberView) -> str:
    return member.pod.host if member.pod is not None else ""


def _place(picture: Picture, member: MemberView) -> str:
    """Returns the only host on which a member can run. Empty if it can run on any host."""
    pinned = member.set.pinned_to if member.set is not None else ""
    return picture.seen.disk_hosts.get(member.number) or pinned
