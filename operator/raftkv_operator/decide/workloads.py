"""Maintains one claim and one StatefulSet per member, and decides whether and on which host the member runs.

A member with a log buffer is pinned to the buffer's host. It is unpinned if that host is lost but the disk is not, or
if another member runs on that host. A member whose buffer was drained can then run elsewhere. A member whose buffer was
not drained reports that itself with exit code 65, so the operator does not have to guess.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from raftkv_operator.api import constants
from raftkv_operator.decide.actions.objects import CreateClaim, CreateStatefulSet, RestartMember, UpdateStatefulSet
from raftkv_operator.decide.bootstrap.disk_preparation import wished
from raftkv_operator.decide.cluster_view import Picture
from raftkv_operator.decide.decisions import Action, Stall
from raftkv_operator.decide.member_view import MemberView
from raftkv_operator.decide.membership.relocation import is_bound_home, is_free_to_spread, is_to_be_left, is_to_move
from raftkv_operator.decide.membership.stop_safety import guests, making_room, objection, stays_stopped
from raftkv_operator.decide.recovery.quorum_loss import refounding
from raftkv_operator.observe.object_views import StatefulSetView

HALTING: Final[dict[int, str]] = {
    constants.EXIT_USAGE: "InvalidConfiguration",
    constants.EXIT_MISMATCH: "LogBufferMismatch",
    constants.EXIT_DURABILITY: "DurabilityTooWeak",
    constants.EXIT_NEWER: constants.REASON_NEWER,
}
"""Exit codes that a restart cannot fix, each with the reason that the condition reports."""


def workloads(picture: Picture) -> Iterator[Action | Stall]:
    """Creates and updates each member's claim and StatefulSet, and stalls for members that cannot start.

    A member is pinned to the host of its log buffer once it has one.
    """
    room, away = making_room(picture), guests(picture)
    for member in picture.present:
        step = _workload(picture, member, gives_way=member.number in room, guest=member.number in away)
        if step is not None:
            yield step
        refusal = (member.set.halted if member.set is not None else "") or _refusal(picture, member)
        if refusal:
            reason, _, text = refusal.partition(": ")
            state = "is stopped" if member.set is not None and member.set.halted else "cannot start"
            yield Stall(reason, f"member {member.name} {state}: {text}")


def _workload(picture: Picture, member: MemberView, *, gives_way: bool, guest: bool) -> Action | None:
    workload = member.set
    if member.claim is None and not member.entry.bound:
        return CreateClaim(member.number, member.name)
    if workload is not None:
        if workload.deleting:
            return None
        return _change(picture, member, workload, gives_way=gives_way, guest=guest)
    # The claim of a bound member is not re-created. An empty claim would only prevent the old one from being restored.
    if member.entry.replacement_reason or member.claim is None or member.claim.deleting:
        return None
    return CreateStatefulSet(member.number, member.name, wished(picture, member))


def _change(
    picture: Picture, member: MemberView, workload: StatefulSetView, *, gives_way: bool, guest: bool
) -> Action | None:
    """Returns the update that a member's StatefulSet needs, or None.

    A member that exits with an error that a restart cannot fix is halted. Its StatefulSet is scaled to 0 and annotated
    with the reason. It stays halted until the pod template changes, through the spec or through another operator
    release.
    """
    current = workload.template == picture.seen.template
    halted = (workload.halted if current else "") or _refusal(picture, member)
    room = gives_way or guest
    to_stop = bool(halted or room or member.entry.replacement_reason)
    replicas = 0 if to_stop and stays_stopped(picture, member, guest=guest) else 1
    halted = "" if replicas else halted
    host, pinned = _place(picture, member, workload)
    preparation = wished(picture, member)
    title = preparation.title if preparation is not None else ""
    if current and (
        workload.replicas,
        workload.halted,
        workload.host,
        workload.pinned_to,
        workload.preparation,
    ) == (replicas, halted, host, host if pinned else "", title):
        return None
    if replicas < workload.replicas:
        why = "making room for another member, stopping" if room else "halting" if halted else "stopping"
    elif host != workload.host:
        why = f"pinning to host {host} the member"
    elif not pinned and workload.pinned_to:
        why = f"letting go from host {host}"
    elif title and title != workload.preparation:
        why = f"making of {title} the disk of"
    else:
        why = "updating"
    return UpdateStatefulSet(
        member.number,
        member.name,
        workload.resource_version,
        replicas,
        host,
        halted,
        why,
        pinned=pinned,
        preparation=preparation,
    )


def _refusal(picture: Picture, member: MemberView) -> str:
    """Returns ``REASON: message`` if a member exited with an error that a restart cannot fix. Otherwise empty."""
    pod = member.pod
    if pod is None or member.carries_identity or pod.exit_code not in HALTING or not pod.restarts:
        return ""
    if picture.seen.template.outdates(pod.template):
        return ""  # the current template may already fix the error
    return f"{HALTING[pod.exit_code]}: {pod.exit_message or f'its node exited with code {pod.exit_code}'}"


def _place(picture: Picture, member: MemberView, workload: StatefulSetView) -> tuple[str, bool]:
    """Returns the host of a member's log buffer, and whether the member is pinned to that host."""
    seen, pod, host = picture.seen, member.pod, workload.host
    if not picture.spec.log_buffer_path:
        return host, bool(host)
    if pod is not None and pod.host and (not host or member.node is not None):
        # A member that responds has its log buffer on its current host, or does not need the old buffer.
        return pod.host, not (is_to_move(picture, member) or is_free_to_spread(picture, member, workload))
    view = seen.hosts.get(host)
    if seen.disk_hosts.get(member.number) == host:
        return host, bool(host)
    if refounding(picture, member) is not None and (view is None or view.usable):
        # A recovery uses whatever data it finds. On another host it would silently lose the entries in the log buffer.
        return host, bool(host)
    if is_to_be_left(picture, host):
        return host, is_bound_home(picture, member, host, pinned=bool(workload.pinned_to))
    if is_free_to_spread(picture, member, workload):
        return host, False
    if view is None or (pod is not None and pod.host == host):
        return host, bool(host)
    out = not view.ready and view.since is not None and seen.now - view.since >= picture.spec.replace_after
    return host, view.exists and not out and not seen.is_occupied(host)


def misplaced(picture: Picture) -> Iterator[Action]:
    """Deletes pods that are not running and were created for a different host than their member should now use.

    A StatefulSet does not replace such pods itself.
    """
    for member in picture.present:
        pod, workload = member.pod, member.set
        if pod is None or workload is None or pod.deleting or member.node is not None or not workload.replicas:
            continue
        wished, elsewhere = workload.pinned_to, workload.pinned_to not in ("", pod.host)
        if pod.host:
            wrong = elsewhere and (pod.exit_code is not None or not pod.running)
        else:
            wrong = (pod.pinned_to, pod.kept_off) != (wished, workload.kept_off)
        if wrong and not objection(picture, member, pause=True):
            why = f"it is to run on host {wished}" if wished else "it may run on another host"
            yield RestartMember(member.number, member.name, pod.uid, why)
