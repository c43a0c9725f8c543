"""Lets a member leave a host to which only its log buffer's claim ties it.

A bound claim cannot move, so the member gets the next claim from the same template, which binds on its next host. That
is a change of source for one member (``buffer_change``, M18). The old claim is therefore kept until the member runs on
the new one, and a member that had not drained the old claim returns to it.

No state is stored. The move is decided while the next claim is unbound, and is final once that claim is bound. Until
then the member returns to its old claim if the host becomes available, because no other host may have a free volume.
"""

from __future__ import annotations

from typing import Final

from raftkv_operator.api.log_buffer import LogBuffer
from raftkv_operator.api.types import ClusterSpec
from raftkv_operator.decide.member_view import MemberView
from raftkv_operator.observe.destinations import is_unavailable
from raftkv_operator.observe.state import Observed

MAX_CLAIMS_PER_MEMBER: Final = 4
"""A member with this many bound buffer claims stops moving. A StorageClass that binds immediately may otherwise place
claim after claim on unavailable hosts."""


def desired_buffer(spec: ClusterSpec, observed: Observed, member: MemberView) -> LogBuffer:
    """Returns the log buffer in the spec, on the claim that this member should use if the source is a claim."""
    newest = observed.newest_buffer_claim(member.number, spec.log_buffer)
    if newest is None:
        return spec.log_buffer
    current, following = (spec.log_buffer.after_moves(moves) for moves in (newest.moves, newest.moves + 1))
    configured = member.set.buffers.current.place if member.set is not None else None
    if configured == following.place:
        # The host is not observed during the first seconds of a restart, which must not cancel the move.
        host = observed.placement.buffer_hosts.get(member.number)
        return following if host is None or is_unavailable(spec, observed, host) else current
    return following if configured == current.place and can_leave_claim(spec, observed, member) else current


def can_leave_claim(spec: ClusterSpec, observed: Observed, member: MemberView) -> bool:
    """Returns whether a member must leave the host of its buffer claim, and may try to start on another host.

    A running member leaves only a host in ``leaveHosts``. A member that has crashed on the host, or that has refused to
    start elsewhere, still needs its buffer.
    """
    host = observed.placement.buffer_hosts.get(member.number)
    if host is None or member.set is None or not observed.placement.destinations.get(member.number):
        return False
    if sum(bool(claim.volume) for claim in observed.buffer_claims_of(member.number)) >= MAX_CLAIMS_PER_MEMBER:
        return False
    if member.node is not None:
        return host in spec.leave_hosts
    stopped = member.pod is None or not member.pod.host
    return stopped and not member.set.buffers.recovering and is_unavailable(spec, observed, host)
