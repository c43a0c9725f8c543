"""Moves the clients of a member that cannot follow a working quorum to other members (M20).

A member also releases its clients once if their connections no longer fit beside its index (D34).

Only a write that was never proposed gets `WRITE_NOT_ACCEPTED`, because clients repeat it. A waiting lock may have
written its key, so it ends like a stream. A GOAWAY precedes each refusal, because a client that has only a Service's
address would otherwise retry on the same connection.
"""

from __future__ import annotations

from typing import Final

from google.protobuf.message import DecodeError

from raftkv_node.api.methods import BY_NUMBER, CLUSTER, MAINTENANCE, Method
from raftkv_node.pb import rpc_pb2
from raftkv_node.server.fairness.batch import Calls
from raftkv_node.server.member.member import Member
from raftkv_node.server.node.state import NodeState
from raftkv_node.server.runtime.conditions import (
    IS_LEAVING,
    RETRIED_LIKE_WRITES,
    TOO_MANY_CONNECTIONS,
    WRITE_NOT_ACCEPTED,
    Ability,
)
from raftkv_node.server.services.frontend import Frontend
from raftkv_node.store.errors import EtcdError
from raftkv_node.store.validate import is_read_only

MEMORY_RELEASE_INTERVAL_SECONDS: Final = 10.0
"""Minimum time between two releases for memory. A connection closes only when its calls have finished."""
_LOGINS: Final = frozenset({Method.AUTHENTICATE, Method.AUTH_STATUS})
"""These begin with a linearizable read, which succeeds until the member lags."""
_ATTEMPTED: Final = frozenset({Method.RANGE_STREAM, *(one for one in Method if one.service == CLUSTER)})
"""Methods that may succeed on a member that lags. If a call times out instead, its retry uses a new connection."""


class ClientRelease:
    """Ends the calls in progress while `Ability.KEEP_CLIENTS` is withdrawn.

    A leaving member can still reach the quorum, so it finishes the calls that it has already proposed or begun.
    """

    def __init__(self, node: NodeState) -> None:
        self._node = node
        self._is_active = False
        self._next_memory_release_at = 0.0

    def release_for_memory(self, now: float, member: Member, frontend: Frontend) -> None:
        """Closes all client connections if they are about to exceed the memory limit. Those that fit may return."""
        memory = member.memory_alarm
        if now < self._next_memory_release_at or not memory.has_excess_connections:
            return
        self._next_memory_release_at = now + MEMORY_RELEASE_INTERVAL_SECONDS
        self._node.logger.warn(
            "closing the client connections, because the index needs their memory",
            connection_bytes=memory.connection_bytes,
            limit_bytes=memory.limit_bytes,
            remedy="raise the memory limit, or spread clients over members",
        )
        self._node.engine.drain_clients()
        frontend.end_waiting_calls(TOO_MANY_CONNECTIONS)

    def tick(self, member: Member, frontend: Frontend) -> None:
        node, config = self._node, self._node.config
        reason, error = node.conditions.obstacle(Ability.KEEP_CLIENTS), node.conditions.refusal
        if reason and not self._is_active:
            node.logger.warn("releasing the clients of this member", reason=reason)
            node.engine.drain_clients()
            frontend.reject_unproposed_writes()
        elif self._is_active and not reason:
            node.logger.info("this member accepts clients again")
        can_finish_calls = not reason or error is IS_LEAVING
        if reason or self._is_active:
            timeout_seconds = config.request_timeout_seconds if can_finish_calls else config.election_timeout / 1000
            member.reads.timeout_seconds = member.writes.timeout_seconds = timeout_seconds
        self._is_active = bool(reason)
        if reason and error is not None:  # A stream that has waited in the auth gate can open at any later time.
            if can_finish_calls:
                frontend.end_waiting_calls(error)
            else:  # A multi-step call ends here before the error of its queued write arrives at the end of the turn.
                frontend.end_calls_except_snapshots(error)


def redirect(node: NodeState, member: Member, calls: Calls, at: int) -> EtcdError | None:
    """Sends a GOAWAY for a new call that may need another member. Returns the error if the call must be refused."""
    method = BY_NUMBER[calls.method]
    serves_locally = node.conditions.can(Ability.SERVE_LOCALLY)
    if method.service == MAINTENANCE:
        if not serves_locally:  # `Availability` then rejects the call with the member's condition.
            node.engine.drain_callers([calls.call_ids[at]])
        return None
    is_local = is_serializable(method, calls.messages[at])
    has_users = member.store.accounts.enabled
    lacks_token = is_local and has_users and not node.user_of(calls.metadata_at(at))  # The login may be too recent.
    if not (is_local and serves_locally) or lacks_token:
        node.engine.drain_callers([calls.call_ids[at]])
    if serves_locally and not needs_current_member(member, calls, at):
        return None
    return WRITE_NOT_ACCEPTED if method in RETRIED_LIKE_WRITES else node.conditions.refusal


def needs_current_member(member: Member, calls: Calls, at: int) -> bool:
    """Returns whether a member that serves only locally must refuse a call."""
    method = BY_NUMBER[calls.method]
    if method in _LOGINS:
        return member.store.applied_index < member.raft.served_index
    return not (method.service == MAINTENANCE or method in _ATTEMPTED or is_serializable(method, calls.messages[at]))


def is_serializable(method: int, message: bytes) -> bool:
    """Returns whether a request consists only of serializable ranges."""
    try:
        if method != Method.TXN:
            return method == Method.RANGE and rpc_pb2.RangeRequest.FromString(message).serializable
        txn = rpc_pb2.TxnRequest.FromString(message)
    except DecodeError:
        return False
    return is_read_only(txn) and {op.request_range.serializable for op in (*txn.success, *txn.failure)} == {True}
