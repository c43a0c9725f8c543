"""The first stage of every call and stream: checks that the node's state allows serving it.

Calls wait instead of failing while the member is about to start. They also wait briefly before a member that is
catching up refuses them (M20).
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Final

from raftkv_node import _engine
from raftkv_node.api.errors import AWAITS_AUTH, CROSS_ORIGIN_REQUEST, NO_LEADER, NOT_OPEN, learner_error
from raftkv_node.api.methods import (
    ALWAYS_SERVED,
    AUTH,
    BY_NUMBER,
    Method,
)
from raftkv_node.raft.configuration import Configuration
from raftkv_node.server.consensus.writes import bytes_of
from raftkv_node.server.fairness.batch import Calls
from raftkv_node.server.fairness.clients import START
from raftkv_node.server.fairness.queues import FairQueue
from raftkv_node.server.member.member import Member
from raftkv_node.server.membership.members import settings
from raftkv_node.server.node.client_release import is_serializable, needs_current_member, redirect
from raftkv_node.server.node.state import NodeState
from raftkv_node.server.runtime.conditions import CATCH_UP_PENDING, WAS_REMOVED, Ability, Condition
from raftkv_node.server.runtime.memory_limit import MemoryBudget
from raftkv_node.server.runtime.responses import Fail
from raftkv_node.server.services.auth_gate import (
    API_VERSION,
    CROSS_ORIGIN,
    HAS_LEADER,
)
from raftkv_node.server.services.corruption import STARTUP_WAIT_SECONDS
from raftkv_node.store.errors import (
    REPLICA_LOADING,
    EtcdError,
)

CATCH_UP_HOLD_SECONDS: Final = 0.25
"""Delay of a refusal during the catch-up. Without it, a client with only this endpoint would use up its retries."""
BACKUP_METHODS: Final = frozenset((int(Method.STATUS), int(Method.SNAPSHOT)))
"""The calls that `raftkv snapshot save` requires."""


class Availability:
    """Rejects or queues the calls that the node cannot serve now."""

    def __init__(self, node: NodeState, fail: Fail) -> None:
        self._node = node
        self._fail = fail
        max_bytes = MemoryBudget.for_limit(node.config.memory_limit).inbox_bytes
        timeout = node.config.request_timeout_seconds
        self._for_start = FairQueue(node.queues, START, max_bytes, self._drop, timeout + STARTUP_WAIT_SECONDS)
        self._for_catch_up = FairQueue(node.queues, START, max_bytes, self._drop, CATCH_UP_HOLD_SECONDS)
        self._configuration = b""
        self._auth_is_required = False
        """The setting `awaits_auth` of `_configuration`. It is cached, because every batch of calls needs it."""

    def admit(self, calls: Calls) -> bool:
        """Removes the calls that must wait or are rejected. Returns True if any call remains."""
        return calls.method in ALWAYS_SERVED or self._admit_clients(calls)

    def _admit_clients(self, calls: Calls) -> bool:
        node, member, method = self._node, self._node.member, calls.method
        refusal = node.refusal()
        if refusal is WAS_REMOVED and method in BACKUP_METHODS and member is not None and _may_be_last_copy(member):
            if member.store.accounts.enabled or self._awaits_auth(member):  # Its users may have been deleted since.
                self._reject_each(calls, partial(self._unless_operator, WAS_REMOVED))
            return bool(calls.call_ids)
        if refusal is CATCH_UP_PENDING and member is not None:
            self._hold_for_catch_up(member, calls)
        if refusal is not None:
            self._redirect(calls)
        if refusal is not None and not node.conditions.can(Ability.SERVE_LOCALLY):
            if refusal is NOT_OPEN and node.config.operated and BY_NUMBER[method].service == AUTH:
                # The operator enables authentication before it opens the cluster (M2).
                self._reject_each(calls, partial(self._unless_operator, NOT_OPEN))
            elif node.is_about_to_serve():
                return self._wait(self._for_start, calls)
            elif refusal is not REPLICA_LOADING or method != Method.AUTHENTICATE:
                return self._reject(calls, refusal)
        assert member is not None  # a node without an identity always has a refusal
        # A login needs no admin token, because it only reports that auth is disabled.
        if node.config.operated and self._awaits_auth(member) and method != Method.AUTHENTICATE:
            self._reject_each(calls, partial(self._unless_operator, AWAITS_AUTH))
        if not member.store.accounts.enabled and any(_is_cross_origin(values) for values in calls.metadata or []):
            self._reject_each(calls, _error_of_cross_origin)
        if not member.leader.is_expected(calls.received_at) and not node.is_starting(calls.received_at):
            self._reject_each(calls, _error_without_leader)
        if member.is_learner and method not in (Method.STATUS, Method.SNAPSHOT):
            self._reject_each(calls, _error_of_learner)
        return bool(calls.call_ids)

    def _hold_for_catch_up(self, member: Member, calls: Calls) -> None:
        held: list[int] = []
        kept: list[int] = []
        for at in range(len(calls.call_ids)):
            (held if needs_current_member(member, calls, at) else kept).append(at)
        if held:
            self._wait(self._for_catch_up, calls.part(held))
            calls.keep(kept)

    def _redirect(self, calls: Calls) -> None:
        """Removes the calls that the member refuses while it releases its clients (M20)."""
        node, member = self._node, self._node.member
        if member is not None and not node.conditions.can(Ability.KEEP_CLIENTS):
            self._reject_each(calls, partial(redirect, node, member))

    def _awaits_auth(self, member: Member) -> bool:
        """Whether client calls require the admin token, according to the applied state (M2)."""
        if (encoded := member.applied_configuration) is not self._configuration:
            self._auth_is_required = settings(Configuration.decode(encoded).settings).awaits_auth
            self._configuration = encoded
        return self._auth_is_required and not member.store.accounts.enabled

    def release(self, now: float, resume: Callable[[Calls], None]) -> None:
        """Resumes the calls whose wait is over."""
        while not self._node.is_about_to_serve() and (calls := self._for_start.pop()) is not None:
            calls.received_at = now  # The start may take longer than the request timeout.
            resume(calls)
        while self._node.refusal() is not CATCH_UP_PENDING and (calls := self._for_catch_up.pop()) is not None:
            resume(calls)

    def _wait(self, queue: FairQueue[Calls], calls: Calls) -> bool:
        first = 0
        for client, length in self._node.queues.clients.runs(calls.call_ids, ""):
            part = calls.part(list(range(first, first + length)))
            queue.push(client, part, bytes_of(part.messages))
            first += length
        return False

    def _drop(self, calls: Calls, error: EtcdError) -> None:
        """Fails calls that cannot wait any longer with the reason for their wait."""
        self._redirect(calls)
        self._reject(calls, self._node.conditions.error_without_effect(calls.method, self._node.refusal() or error))

    def _reject(self, calls: Calls, error: EtcdError) -> bool:
        self._fail(calls.call_ids, error)
        return False

    def _reject_each(self, calls: Calls, error_of: Callable[[Calls, int], EtcdError | None]) -> None:
        kept: list[int] = []
        for at, call_id in enumerate(calls.call_ids):
            if (error := error_of(calls, at)) is None:
                kept.append(at)
            else:
                self._fail([call_id], error)
        calls.keep(kept)

    def _unless_operator(self, error: EtcdError, calls: Calls, at: int) -> EtcdError | None:
        return None if self._node.has_admin_token(calls.metadata_at(at)) else error


def requires_leader(metadata: _engine.Metadata) -> bool:
    """Whether a call must fail while the member knows no leader."""
    return metadata is not None and metadata[HAS_LEADER] == b"true"


def _may_be_last_copy(member: Member) -> bool:
    """Whether a removed member serves backups. Its cluster may be lost if no peer has rejected it since its start."""
    is_only_remembered = member.removed_from_cluster and not member.is_removal_confirmed
    return is_only_remembered and member.conditions.can_despite(Condition.REMOVED, Ability.SERVE_LOCALLY)


def _is_cross_origin(metadata: _engine.Metadata) -> bool:
    """Whether a web page has sent a call. Any page can reach a member on localhost or behind the user's firewall."""
    return metadata is not None and metadata[CROSS_ORIGIN] is not None


def _error_of_cross_origin(calls: Calls, at: int) -> EtcdError | None:
    return CROSS_ORIGIN_REQUEST if _is_cross_origin(calls.metadata_at(at)) else None


def _error_without_leader(calls: Calls, at: int) -> EtcdError | None:
    return NO_LEADER if requires_leader(calls.metadata_at(at)) else None


def _error_of_learner(calls: Calls, at: int) -> EtcdError | None:
    """As in etcd, a learner serves serializable ranges, and its error depends on the client's API version."""
    if calls.method == Method.RANGE and is_serializable(calls.method, calls.messages[at]):
        return None
    metadata = calls.metadata_at(at)
    return learner_error(metadata[API_VERSION] if metadata is not None else None)
