"""Changes the medium or source of the members' log buffers (M18).

Theory of operation
-------------------
A change is an ordinary rolling restart (M11). A member that is evicted drains its buffer and marks its manifest clean
(D9). The operator does not assume that this succeeded. The member verifies it when it starts on the new buffer: without
a clean manifest it exits with 65 or 68 and changes nothing (D12). That happens if the member crashed during its
shutdown, was already down, or lost its pod for another reason while the change was pending.

Each StatefulSet therefore records the member's earlier buffers until the member has been seen running on the new one
(``BufferState``). A member that refuses to start returns to its earlier buffer, recovers there, and is then evicted
again. Its refusal is no evidence for a replacement (J3) until it has also refused every earlier buffer.

A StatefulSet can be deleted while the disk is kept, alone or with its custom resource. The disk's claim therefore also
records the buffers that the member has used (``UsedBuffers``), and a new StatefulSet starts with those as earlier ones.

| the member | its StatefulSet gets |
| --- | --- |
| runs | the desired buffer, and the pod's buffer as the only earlier one |
| refuses to start, and has an earlier buffer | that buffer, until the member runs |
| refuses its last earlier buffer as a mismatch | the desired buffer, where its refusal counts |
| is down for any other reason | the desired buffer, which may fix it, and keeps its earlier ones |
"""

from __future__ import annotations

from dataclasses import replace
from typing import Final

from raftkv_operator.api import constants
from raftkv_operator.api.log_buffer import DURABILITY_LEVELS, BufferState, LogBuffer, UsedBuffers
from raftkv_operator.api.options import request_limit_bytes
from raftkv_operator.api.quantities import mebibytes, whole_bytes
from raftkv_operator.api.types import ClusterSpec
from raftkv_operator.decide.cluster_view import ClusterView
from raftkv_operator.decide.member_view import MemberView
from raftkv_operator.decide.recovery.quorum_loss import recovery_preparation
from raftkv_operator.decide.storage.buffer_move import desired_buffer
from raftkv_operator.observe.object_views import PodView
from raftkv_operator.observe.state import Observed

MAX_EARLIER_BUFFERS: Final = 4
"""Maximum number of earlier buffers that are recorded for a member that stays down through several changes."""
MIN_PROCESS_MEMORY_BYTES: Final = 128 << 20
"""The least memory that a container's limit must leave for the member beside a buffer in memory."""


def used_buffers(member: MemberView, recorded: UsedBuffers) -> UsedBuffers:
    """Returns the record that the claim of a member's disk should have now, given the one that it has."""
    pod = member.pod
    if pod is not None and member.runs_with_identity:
        return UsedBuffers((pod.log_buffer,), pod.host if pod.log_buffer.host_path else "")
    if pod is None or not _has_started(pod):
        return recorded
    buffers = (pod.log_buffer, *_without(pod.log_buffer, recorded.buffers)[-MAX_EARLIER_BUFFERS:])
    return replace(recorded, buffers=buffers)


def first_state(view: ClusterView, member: MemberView, recorded: UsedBuffers) -> BufferState:
    """Returns the buffers of a member's new StatefulSet, given the record on the claim of its disk."""
    desired = desired_buffer(view.spec, view.observed, member)
    return next_state(view, member, BufferState(desired, _without(desired, recorded.buffers)))


def next_state(view: ClusterView, member: MemberView, state: BufferState) -> BufferState:
    """Returns the buffers that a member's StatefulSet should have now, given those that it has (``state``)."""
    pod, desired = member.pod, desired_buffer(view.spec, view.observed, member)
    if not _is_mountable(view, member, desired):
        desired = state.current
    if pod is not None and member.runs_with_identity:
        return BufferState(desired, _without(desired, (pod.log_buffer,)))
    on_current = pod is not None and pod.log_buffer.place == state.current.place
    code = view.observed.last_exit(pod) if pod is not None and on_current and member.node is None else None
    if code in (constants.EXIT_ABSENT, constants.EXIT_MISMATCH):
        if state.earlier:
            return _fall_back(view, member, state)
        if state.recovering and code == constants.EXIT_MISMATCH:
            return BufferState(desired)
    if state.recovering and _is_mountable(view, member, state.current):
        return replace(state, current=_for_recovery(view, state.current))
    opened = on_current and pod is not None and _has_started(pod)
    used = (state.current, *state.earlier) if opened or not state.earlier else state.earlier
    changed = BufferState(desired, _without(desired, used)[-MAX_EARLIER_BUFFERS:])
    if changed.earlier and recovery_preparation(view, member) is not None:
        # A recovery accepts a missing buffer. On the new one it would silently lose the entries in the old one.
        return _fall_back(view, member, changed)
    return changed


def _has_started(pod: PodView) -> bool:
    """Returns whether a pod's member may have opened its buffer.

    A buffer that no container has opened, such as a mistyped hostPath, holds nothing and must not be returned to.
    """
    return pod.running or pod.restarts > 0 or pod.exit_code is not None


def _without(buffer: LogBuffer, others: tuple[LogBuffer, ...]) -> tuple[LogBuffer, ...]:
    return tuple(other for other in others if other.place != buffer.place)


def _fall_back(view: ClusterView, member: MemberView, state: BufferState) -> BufferState:
    """Returns the state in which a member starts on its newest earlier buffer. A buffer without a claim is dropped."""
    buffer, rest = state.earlier[0], state.earlier[1:]
    if not _is_mountable(view, member, buffer):
        return replace(state, earlier=rest)
    return BufferState(_for_recovery(view, buffer), rest, recovering=True)


def _for_recovery(view: ClusterView, buffer: LogBuffer) -> LogBuffer:
    """Returns an earlier buffer with the lower of its own minimum durability and the spec's, so that it can start."""
    level = min(buffer.minimum_durability, view.spec.minimum_durability, key=DURABILITY_LEVELS.index)
    return replace(buffer, minimum_durability=level)


def _is_mountable(view: ClusterView, member: MemberView, buffer: LogBuffer) -> bool:
    """Returns whether a buffer needs no claim, or has a claim that the operator will not delete."""
    claim = view.observed.buffer_claim(member.number, buffer)
    return not buffer.claim_suffix or (claim is not None and not claim.deleting and not claim.drained)


def runnable(spec: ClusterSpec, observed: Observed) -> tuple[ClusterSpec, str]:
    """Returns the spec with a log buffer that the members can use, and the reason if the requested one was rejected.

    In place of a rejected buffer, the members keep the one that they have.
    """
    problem = _memory_problem(spec) or _request_size_problem(spec)
    if not problem or not observed.sets:
        return spec, problem
    kept = max(observed.sets.values(), key=lambda workload: (not workload.buffers.recovering, workload.number))
    buffer = kept.buffers.current.after_moves(0)
    templates = (c.template for c in observed.buffer_claims if c.template_suffix == buffer.claim_suffix)
    in_spec = spec.buffer_claim_template if spec.buffer_claim_suffix == buffer.claim_suffix else None
    effective = spec.with_log_buffer(buffer, in_spec or next(filter(None, templates), None))
    if effective.options != spec.options:
        limit_mebibytes = request_limit_bytes(buffer) / (1 << 20)
        problem += f". Until then, options.maxRequestBytes is limited to {limit_mebibytes:g}Mi"
    return effective, problem


def _request_size_problem(spec: ClusterSpec) -> str:
    """Returns why the buffer cannot hold a request of the size that the members keep while options are rejected."""
    if spec.options.fitted_to(spec.log_buffer) == spec.options:
        return ""
    return "logBuffer is too small for the members' current options.maxRequestBytes. Lower that option too"


def _memory_problem(spec: ClusterSpec) -> str:
    """Returns why the container's memory limit cannot hold a buffer in memory, whose pages count toward that limit."""
    limit = spec.resources.get("limits", {}).get("memory")
    if limit is None or not spec.log_buffer.volatile:
        return ""
    required_bytes = spec.log_buffer.peak_bytes + MIN_PROCESS_MEMORY_BYTES
    if whole_bytes(limit) >= required_bytes:
        return ""
    return (
        f"resources.limits.memory is {limit}, but a log buffer of {spec.ring_size} in memory requires at least "
        f"{mebibytes(required_bytes)}. Raise the limit, or lower logBuffer.size"
    )
