"""The one guard before a member is stopped (J7, J8), and who is stopped to make room for another (J5).

Whatever the reason for a stop (a restart, a halt, a replacement, sleep) and whatever was decided earlier, two things
are not taken away for it: the vote without which there is no quorum, and a disk that goes when its pod ends.
"""

from __future__ import annotations

from datetime import timedelta
from typing import Final

from raftkv_operator.api import constants
from raftkv_operator.decide.evidence import ELECTION, vanishing
from raftkv_operator.decide.member import MemberView
from raftkv_operator.decide.picture import Picture

RESTART_TIMEOUT: Final = timedelta(minutes=3)
"""A member that has been unready for longer is no longer assumed to be restarting."""


def objection(picture: Picture, member: MemberView, *, pause: bool = False) -> str:
    """Why a member must not be stopped now, as a clause; empty if it may be.

    ``pause``: the quorum does not count, because the pause is what is wished (sleep, a person's word) or because the
    member does not run and is started again at once. Its disk counts all the same.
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
    """Whether a member that is to be stopped is to have no pod now.

    One that runs is stopped only if nothing speaks against it. One that was stopped is started again when the quorum is
    lost and it may have a vote, but for a loss that is final (J4).
    """
    if member.set is not None and member.set.replicas:
        return not objection(picture, member, pause=guest)
    return guest or member.entry.final or not (picture.unled and picture.may_vote(member))


def guests(picture: Picture) -> frozenset[int]:
    """The numbers that cannot run where they are and keep a member from the host where its own disk or ring lies.

    A member whose host is lost tries others (see ``workloads``); where its node says that its ring is missing it is in
    the way of whoever is at home there, with or without a leader, and takes nothing from the quorum by leaving.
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
    """The numbers that have no vote and, while there is no leader, leave their hosts to voters that need one.

    Such a host may be the one on which a voter's disk or ring lies, or any, where the voter found none. They are
    started again when a leader answers; to remove them needs one, too (M10).

    Nor does one that has no identity yet start while the cluster wakes. It could take the host of one that is waited
    for, and nobody joins or leaves until that one is awake (M17).
    """
    new = frozenset(m.number for m in picture.present if picture.latch.asleep and not m.entry.bound)
    new |= _after_rolling_restart(picture)
    return new | _giving_way(picture) if picture.unled else new


def _after_rolling_restart(picture: Picture) -> frozenset[int]:
    """New members that found no host, while the others restart from ``antiAffinity: Required`` to ``Preferred``.

    Their pods would all go to the first host that admits them, and a node-local volume would keep them there. They are
    held back only while that rolling restart can finish without them.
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
    # A voter that can go anywhere needs one host only.
    others = sorted((m.number for m in idle if m.number not in found), reverse=True)
    return frozenset(found | set(others[: max(0, places.count("") - len(stopped))]))


def _needs_host(member: MemberView) -> bool:
    return member.claim is not None and not member.entry.condemned and not _host(member)


def _is_late(picture: Picture, member: MemberView) -> bool:
    return picture.seen.unready_for(member.number) > ELECTION


def _host(member: MemberView) -> str:
    return member.pod.host if member.pod is not None else ""


def _place(picture: Picture, member: MemberView) -> str:
    """The only host on which a member can run; empty if it can go anywhere."""
    pinned = member.set.pinned_to if member.set is not None else ""
    return picture.seen.disk_hosts.get(member.number) or pinned
