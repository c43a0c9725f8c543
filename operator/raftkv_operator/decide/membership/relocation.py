"""Rules for moving a member, with its disk, off a host.

A host is vacated if it accepts no new pods of this cluster or is listed in ``scheduling.leaveHosts``.

The log buffer stays on the old host, and the disk holds the proof that the buffer is empty. A member that shuts down
cleanly drains its buffer and records that in its manifest (D9). Only then does it start on another host, with a new
buffer (D8). Without that record, it exits with code 65 and returns to the host of its buffer. This module only decides
which members may attempt the move.

A node-local disk cannot move. Its member is replaced instead, which ``evidence`` decides.
"""

from __future__ import annotations

from collections.abc import Iterator

from raftkv_operator.api import constants
from raftkv_operator.decide.cluster_view import Picture
from raftkv_operator.decide.decisions import Wait
from raftkv_operator.decide.member_view import MemberView
from raftkv_operator.decide.membership.stop_safety import RESTART_TIMEOUT
from raftkv_operator.decide.recovery.quorum_loss import refounding
from raftkv_operator.observe.object_views import StatefulSetView


def is_to_move(picture: Picture, member: MemberView) -> bool:
    """Returns whether a member runs on a host in ``leaveHosts`` and another host can take it and its disk."""
    pod = member.pod
    named = pod is not None and pod.host in picture.spec.leave_hosts
    # A member that is down may have entries left in its log buffer. It must first recover on the buffer's host.
    runs = member.node is not None or not picture.spec.log_buffer_path
    return named and runs and bool(picture.seen.ways_out.get(member.number))


def is_free_to_spread(picture: Picture, member: MemberView, workload: StatefulSetView) -> bool:
    """Returns whether a member's next pod may run on another host, because its own host runs a majority of the voters.

    No member is restarted for this. An unpinned member stays unpinned through an election and through its own restart.
    It is pinned again if it reports a missing log buffer on the new host, or does not come back.
    """
    if picture.spec.anti_affinity == "Required":
        return False
    lifted = bool(workload.host) and not workload.pinned_to
    if member.node is not None:
        return member.number in picture.seen.can_spread if picture.configuration is not None else lifted
    restarting = picture.seen.unready_for(member.number) <= RESTART_TIMEOUT
    return lifted and restarting and not misses_buffer(member, workload.host)


def is_to_be_left(picture: Picture, host: str) -> bool:
    """Returns whether a host should be vacated, because it accepts no new pods or is listed in ``leaveHosts``.

    Returns False for a lost host, because no member can return to it.
    """
    view = picture.seen.hosts.get(host)
    if view is None:
        return host in picture.spec.leave_hosts
    return view.usable and (bool(view.closed(picture.spec)) or host in picture.spec.leave_hosts)


def is_bound_home(picture: Picture, member: MemberView, home: str, *, pinned: bool) -> bool:
    """Returns whether a member that is down must stay pinned to its log buffer's host, which is being vacated.

    If that host (``home``) accepts no new pods, the member stays pinned only while no other host can take it. Otherwise
    an unpinned member stays unpinned until it reports a missing log buffer, which shows that its last shutdown was not
    clean.
    """
    view = picture.seen.hosts.get(home)
    if view is not None and view.closed(picture.spec):
        return not picture.seen.ways_out.get(member.number)
    return pinned or misses_buffer(member, home)


def misses_buffer(member: MemberView, home: str) -> bool:
    """Returns whether a member exited on a host other than ``home`` because its log buffer is missing there."""
    pod = member.pod
    return pod is not None and pod.host not in ("", home) and pod.exit_code == constants.EXIT_ABSENT


def held(picture: Picture) -> Iterator[Wait]:
    """Yields a wait, with the remedy, for each member that can neither leave its host nor continue to run on it."""
    for member in picture.sound:
        if member.number in picture.replaced:
            continue
        text = _held_by_host(picture, member) if member.node is None else _held_by_wish(picture, member)
        if text:
            yield Wait("Move", text, member.name)


def _held_by_host(picture: Picture, member: MemberView) -> str:
    seen, name = picture.seen, member.name
    local = seen.disk_hosts.get(member.number, "")
    home = local or (member.set.host if member.set is not None else "")
    view = seen.hosts.get(home)
    why = view.closed(picture.spec) if view is not None and view.usable else ""
    if view is None or not why:
        return ""
    waits = f"waiting for host {home}, which {why}"
    back = f"kubectl uncordon {home} lets it go back" if view.cordoned else "it goes back when that is put right"
    # Suggest a replacement only if there is a leader. Without one it is impossible, and the quorum may need this disk.
    abandoned = ""
    if misses_buffer(member, home):
        if picture.configuration is not None:
            claim = picture.names.claim(member.number)
            abandoned = f"; if that buffer is lost, kubectl delete pvc {claim} has another member take its place"
        return f"{waits}: the log buffer of {name} there has what its disk has not. {back}{abandoned}"
    if local:
        if picture.configuration is not None:
            abandoned = f"; {home} in scheduling.leaveHosts has another member take its place"
        return f"{waits}: the disk of {name} lies there. {back}{abandoned}"
    if refounding(picture, member) is not None:
        return f"{waits}: the log buffer of {name} there may have what its disk has not. {back}"
    return "" if seen.ways_out.get(member.number) else f"{waits}, or for another one that could take {name}"


def _held_by_wish(picture: Picture, member: MemberView) -> str:
    pod, number = member.pod, member.number
    if pod is None or pod.host not in picture.spec.leave_hosts or picture.seen.disk_hosts.get(number) == pod.host:
        return ""
    ways_out = picture.seen.ways_out.get(number)
    if ways_out is None:
        return (
            f"{member.name} stays on host {pod.host}, which scheduling.leaveHosts names: the operator may not read "
            f"Nodes and volumes, and does not know where else its disk can be used"
        )
    return "" if ways_out else f"a host is needed for {member.name}, which is to leave host {pod.host}"
