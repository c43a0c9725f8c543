"""Rules for rolling restarts, one member at a time (M11), and for the restart that only a user can allow (J10)."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from raftkv_operator.api import constants
from raftkv_operator.api.template import Template
from raftkv_operator.decide.actions.admin import MoveLeader
from raftkv_operator.decide.actions.objects import RestartMember, TicketWish
from raftkv_operator.decide.cluster_view import Picture
from raftkv_operator.decide.decisions import Action, Answer, Stall, Wait
from raftkv_operator.decide.member_view import MemberView, may_lead, votes
from raftkv_operator.decide.membership.relocation import is_to_move
from raftkv_operator.decide.membership.stop_safety import objection
from raftkv_operator.decide.rollout.versions import refusal
from raftkv_operator.observe.object_views import PodView

KEPT_OUT: Final = "existing pods anti-affinity"
"""Text in the scheduler's message for a host on which an existing pod's anti-affinity excludes the new pod."""


def revive(picture: Picture) -> Iterator[Action]:
    """Restarts outdated members that are down, because the current template may fix them."""
    for member in _outdated(picture):
        if member.pod is not None and not member.pod.deleting and _dead(member, picture.configuration is not None):
            yield _restart(member, "it does not run", None)
    yield from _reschedule(picture)


def _reschedule(picture: Picture) -> Iterator[Action]:
    """Re-creates Pending pods that another pod's anti-affinity excluded, once a host has a newer pod that admits them.

    The scheduler may not retry such a pod for five minutes.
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
    """Restarts the next live member that has an outdated template: standbys first, then followers, and the leader last.

    A live member restarts only if all other members are ready and caught up, and a quorum of live voters remains
    without it. The leader checks this again immediately before the restart (M11). A sole voter also restarts, because
    the change implies that pause. No member restarts while the version in the spec is too old to start.
    """
    refused = refusal(picture)
    if refused is not None:
        return refused
    old = _outdated(picture)
    return _restart_live(picture, old) if old else None


def _outdated(picture: Picture) -> list[MemberView]:
    """Returns the members whose pods must be re-created from the current template or on another host.

    A member whose disk would be deleted with its pod is excluded, and keeps its configuration until it is replaced
    (J8).
    """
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
    """Returns whether a pod is blocked from starting, and the current template has different image pull Secrets."""
    return bool(pod.held_up) and not pod.running and pod.template.pull_secrets != picture.seen.template.pull_secrets


def _leaves(picture: Picture, member: MemberView) -> bool:
    """Returns whether a member should leave its host and is unpinned, so that its next pod would run elsewhere."""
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
        return waiting  # the budget would reject the eviction, which would waste the leader's ticket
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
    """Returns whether a restart may proceed although this member has no host.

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
    """Handles a member whose outdated anti-affinity blocks another member, and whose restart M11 does not allow (J10).

    Only a user can allow that restart, with an annotation that is valid for this member and this template. Returns the
    restart if the annotation is set, a stall with the command if it is not, and None if no member is blocked this way.
    """
    if picture.spec.anti_affinity == "Required":
        return None
    blocked = next((m for m in picture.sound if _is_kept_out(m, picture.seen.template)), None)
    if blocked is None or blocked.pod is None or all(_well(m) or _can_wait(picture, m) for m in picture.sound):
        return None
    blocking = [m for m in old if m.pod is not None and m.pod.keeps_apart and m.node is not None]
    words = {f"{m.name}-{picture.seen.template.pod_hash}": m for m in blocking}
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
    """Returns whether a member is down, so that restarting it costs no availability.

    A member is down if it is not running with its identity, or if it is unready and not in contact with the leader.
    Without a leader every pod is unready, so only the member's own state counts.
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
