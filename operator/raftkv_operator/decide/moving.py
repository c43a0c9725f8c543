"""A member leaves a host that takes no new pod of its cluster, or that ``scheduling.leaveHosts`` names: with its disk.

Its log buffer stays behind. The proof that nothing is left in it is on the disk: a node that ends cleanly drains it
and notes that in its manifest (D9), and only then does it go on elsewhere, with a new one (D8). Without that note it
refuses (exit code 65), and goes back to where the buffer is. Here is only decided who may try.

A disk that lies on the host cannot move: another member takes its place, which is the matter of ``evidence``.
"""

from __future__ import annotations

from collections.abc import Iterator

from raftkv_operator.api import constants
from raftkv_operator.decide.actions import Wait
from raftkv_operator.decide.member import MemberView
from raftkv_operator.decide.picture import Picture
from raftkv_operator.decide.recovery import refounding
from raftkv_operator.decide.stopping import RESTART_TIMEOUT
from raftkv_operator.observe.views import StatefulSetView


def is_to_move(picture: Picture, member: MemberView) -> bool:
    """Whether a member runs on a host that is named to be left, and there is another one for it and its disk."""
    pod = member.pod
    named = pod is not None and pod.host in picture.spec.leave_hosts
    # One that does not run may have left something in its buffer: first it is to recover where that is.
    runs = member.node is not None or not picture.spec.ring_host_path
    return named and runs and bool(picture.seen.ways_out.get(member.number))


def is_free_to_spread(picture: Picture, member: MemberView, workload: StatefulSetView) -> bool:
    """Whether a member's next pod may go to another host, because its own host runs a majority of the voters.

    Nobody is restarted for this. A lifted pin stays lifted through an election and through the member's restart. It is
    set again if the member misses its log buffer on the new host, or does not come back.
    """
    if picture.spec.anti_affinity == "Required":
        return False
    lifted = bool(workload.host) and not workload.pinned_to
    if member.node is not None:
        return member.number in picture.seen.can_spread if picture.configuration is not None else lifted
    restarting = picture.seen.unready_for(member.number) <= RESTART_TIMEOUT
    return lifted and restarting and not misses_buffer(member, workload.host)


def is_to_be_left(picture: Picture, host: str) -> bool:
    """Whether a host is closed or named, and not lost: to a lost one nobody can go home."""
    view = picture.seen.hosts.get(host)
    if view is None:
        return host in picture.spec.leave_hosts
    return view.usable and (bool(view.closed(picture.spec)) or host in picture.spec.leave_hosts)


def is_bound_home(picture: Picture, member: MemberView, home: str, *, pinned: bool) -> bool:
    """Whether a member that does not run may start only on the host of its log buffer, though that is to be left.

    A pin that was lifted stays lifted until the node misses its buffer: then its last stop was none of the clean ones.
    """
    view = picture.seen.hosts.get(home)
    if view is not None and view.closed(picture.spec):
        return not picture.seen.ways_out.get(member.number)
    return pinned or misses_buffer(member, home)


def misses_buffer(member: MemberView, home: str) -> bool:
    """Whether a node says on another host that its log buffer is not there."""
    pod = member.pod
    return pod is not None and pod.host not in ("", home) and pod.exit_code == constants.EXIT_ABSENT


def held(picture: Picture) -> Iterator[Wait]:
    """Says what a person can do for members that cannot leave their host, or cannot go on where they are."""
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
    # Without a leader nobody can take a place, and the quorum may need this very disk.
    given_up = ""
    if misses_buffer(member, home):
        if picture.configuration is not None:
            claim = picture.names.claim(member.number)
            given_up = f"; if that buffer is lost, kubectl delete pvc {claim} has another member take its place"
        return f"{waits}: the log buffer of {name} there has what its disk has not. {back}{given_up}"
    if local:
        if picture.configuration is not None:
            given_up = f"; {home} in scheduling.leaveHosts has another member take its place"
        return f"{waits}: the disk of {name} lies there. {back}{given_up}"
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
