"""Restarts for a new configuration, one member at a time (M11), and the one that only a person can ask for (J10)."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from raftkv_operator.api import constants
from raftkv_operator.api.template import Template
from raftkv_operator.decide.actions import Action, Answer, MoveLeader, RestartMember, Stall, TicketWish, Wait
from raftkv_operator.decide.member import MemberView, may_lead, votes
from raftkv_operator.decide.moving import is_to_move
from raftkv_operator.decide.picture import Picture
from raftkv_operator.decide.stopping import objection
from raftkv_operator.decide.versions import refusal
from raftkv_operator.observe.views import PodView

KEPT_OUT: Final = "existing pods anti-affinity"
"""The scheduler's words for a host whose pods want no other one of the cluster beside them."""


def revive(picture: Picture) -> Iterator[Action]:
    """Brings those that do not run to the current template, which may be what they need."""
    for member in _outdated(picture):
        if member.pod is not None and not member.pod.deleting and _dead(member, picture.configuration is not None):
            yield _restart(member, "it does not run", None)
    yield from _reschedule(picture)


def _reschedule(picture: Picture) -> Iterator[Action]:
    """Re-creates Pending pods that another pod's anti-affinity kept out, once a host has a newer pod that admits them.

    The scheduler may not look at such a pod again for five minutes.
    """
    pods = [m.pod for m in picture.sound if m.pod is not None]
    admitting = [pod.created for pod in pods if pod.host and not pod.keeps_apart and pod.created is not None]
    for member in picture.sound:
        pod = member.pod
        if pod is None or pod.created is None or pod.deleting or not _is_kept_out(member, picture.seen.template):
            continue
        if any(created > pod.created for created in admitting) and not objection(picture, member, pause=True):
            yield _restart(member, "its pod is Pending, and a host now admits it", None)


def restart(picture: Picture) -> Answer | None:
    """Brings live pods of an older template to the current one: standbys, then followers, the leader last.

    A live member restarts only when all others are ready and caught up and a quorum of live voters stays without it;
    whether that is so the leader says once more, at the last moment (M11). The only voter of a cluster restarts too:
    the pause is then part of the wish. None restarts while the wished version is too old to be started.
    """
    refused = refusal(picture)
    if refused is not None:
        return refused
    old = _outdated(picture)
    return _restart_live(picture, old) if old else None


def _outdated(picture: Picture) -> list[MemberView]:
    """One whose disk would go with its pod keeps its configuration until it is replaced (J8)."""
    return [
        m
        for m in picture.sound
        if m.pod is not None
        and m.set is not None
        and m.set.template == picture.seen.template
        and (picture.seen.template.outdates(m.pod.template) or _leaves(picture, m) or _cannot_pull(picture, m.pod))
        and not objection(picture, m, pause=True)
    ]


def _cannot_pull(picture: Picture, pod: PodView) -> bool:
    """Whether a pod is held up, and its next one would have other Secrets to pull the image with."""
    return bool(pod.held_up) and not pod.running and pod.template.pull_secrets != picture.seen.template.pull_secrets


def _leaves(picture: Picture, member: MemberView) -> bool:
    """Whether its next pod would go to another host, as is wished."""
    return member.set is not None and not member.set.pinned_to and is_to_move(picture, member)


def _restart_live(picture: Picture, old: list[MemberView]) -> Answer:
    conf, leader = picture.configuration, picture.leader
    names = ", ".join(m.name for m in old)
    moves = all(not picture.seen.template.outdates(m.pod.template) for m in old if m.pod is not None)
    aim = "move to another host" if moves else "restart with the new configuration"
    waiting = _by_request(picture, old) or Wait(
        "Restart", f"waiting until all other members are well to {aim}: {names}"
    )
    if conf is None or conf.changing or leader is None or any(m.removed for m in picture.members):
        return waiting
    order = sorted(old, key=lambda m: (m.number == leader.number, votes(m), -m.number))
    member = order[0]
    others = [m for m in picture.sound if m.number != member.number and not _can_wait(picture, m)]
    if not all(_well(m) for m in others) or (member.pod is not None and member.pod.deleting):
        return waiting
    if picture.seen.evictions == 0:
        return waiting  # it would take an eviction, and the leader's ticket for nothing
    if len(conf.voters) > 1:
        if votes(member) and conf.live_voters - 1 < conf.quorum:
            return waiting
        if member.number == leader.number:
            heirs = [m for m in others if may_lead(m)]
            return (
                MoveLeader(heirs[0].number, heirs[0].name, leader.address, heirs[0].entry.member_id)
                if heirs
                else waiting
            )
    why = "its configuration changed"
    if member.pod is not None and _leaves(picture, member):
        why = f"it moves from host {member.pod.host}, which is to be left, to another one"
    if len(conf.voters) == 1 and votes(member):
        why += "; it is the only voter, so the cluster pauses"
    return _restart(member, why, TicketWish(leader.address, conf.index, member.entry.member_id))


def _can_wait(picture: Picture, member: MemberView) -> bool:
    """Whether a restart may go ahead although this member has no host.

    The quorum must not depend on the member, and its pod must not take the host that the restart frees. The restart of
    a sole voter pauses the cluster, so J10 applies to it.
    """
    conf, pod = picture.configuration, member.pod
    if conf is None or len(conf.voters) == 1 or votes(member) or picture.spec.anti_affinity == "Required":
        return False
    if pod is None:
        return member.set is not None and not member.set.replicas
    return not pod.host and not pod.keeps_apart and bool(pod.held_up)


def _by_request(picture: Picture, old: list[MemberView]) -> Action | Stall | None:
    """J10: a member's old anti-affinity keeps another member from finding a host, and M11 does not allow its restart.

    Only a person can allow it. The annotation holds for this member and this configuration.
    """
    if picture.spec.anti_affinity == "Required":
        return None
    blocked = next((m for m in picture.sound if _is_kept_out(m, picture.seen.template)), None)
    if blocked is None or blocked.pod is None or all(_well(m) or _can_wait(picture, m) for m in picture.sound):
        return None
    blocking = [m for m in old if m.pod is not None and m.pod.keeps_apart and m.node is not None]
    words = {f"{m.name}-{picture.seen.template.whole}": m for m in blocking}
    asked = words.get(picture.seen.restart_asked)
    if asked is not None and asked.pod is not None and not asked.pod.deleting:
        why = f"{blocked.name} finds no host beside it, and {constants.ANNOTATION_RESTART} asks for it"
        return RestartMember(asked.number, asked.name, asked.pod.uid, why, pauses=bool(objection(picture, asked)))
    leader = picture.leader.number if picture.leader is not None else 0
    word = min(words, key=lambda one: (words[one].number == leader, -words[one].number), default="")
    if not word:
        return None
    command = (
        f"kubectl annotate --overwrite -n {picture.seen.namespace} raftkvcluster/{picture.seen.name} "
        f"{constants.ANNOTATION_RESTART}={word}"
    )
    risk = "while the cluster pauses for a moment" if objection(picture, words[word]) else "with fewer voters to spare"
    text = (
        f"{words[word].name} runs with the old configuration and keeps {blocked.name} from finding a host; to restart "
        f"it now, {risk}: {command} (the scheduler says: {blocked.pod.held_up})"
    )
    return Stall("RestartBlocked", text)


def _is_kept_out(member: MemberView, wished: Template) -> bool:
    pod = member.pod
    return pod is not None and not pod.host and not wished.outdates(pod.template) and KEPT_OUT in pod.held_up


def _restart(member: MemberView, why: str, wish: TicketWish | None) -> Action:
    assert member.pod is not None
    return RestartMember(member.number, member.name, member.pod.uid, why, wish)


def _dead(member: MemberView, leader_known: bool) -> bool:
    """Whether restarting a member takes nothing away: it does not run as a member, or its leader does not hear it.

    Without a leader every pod is unready, so that readiness alone says nothing: then only the node's own state counts.
    """
    pod = member.pod
    if pod is None or member.carries_identity:
        return leader_known and not member.active and pod is not None and not pod.ready
    return member.node is not None or not pod.running


def _well(member: MemberView) -> bool:
    return (
        member.pod is not None
        and member.pod.ready
        and not member.pod.deleting
        and member.state is not None
        and member.state.recent_active
        and member.state.caught_up
    )
