"""Dispatches unary calls, from clients or forwarded by peers, to the services, or rejects them."""

from __future__ import annotations

from functools import partial
from time import monotonic
from typing import Final

from raftkv_node.api.access import IDENTIFIED_AFTER_READ, REAUTHORIZED_METHODS
from raftkv_node.api.methods import ADMIN_METHODS, BY_NUMBER, KEY_SPACE, Method
from raftkv_node.server.auth.clients import host_of
from raftkv_node.server.fairness.batch import Calls
from raftkv_node.server.integrity.steps import PEER_METHODS
from raftkv_node.server.member.member import Member
from raftkv_node.server.metrics.counters import OTHER_STAGES
from raftkv_node.server.node.availability import Availability
from raftkv_node.server.node.state import NodeState
from raftkv_node.server.peers.forwarded import PeerCall
from raftkv_node.server.request_logs.audit_log import AuditLog
from raftkv_node.server.runtime.calls import ClientCall
from raftkv_node.server.runtime.faults import guarded
from raftkv_node.server.services.admin import AdminService
from raftkv_node.server.services.auth_gate import (
    AUTHORIZATION,
    CLIENT,
    DEFRAGMENT_TIMEOUT,
    LOGIN_TIMEOUT,
)
from raftkv_node.server.services.unary import UnaryService
from raftkv_node.store.errors import (
    MALFORMED_REQUEST,
    EtcdError,
)

_WAITING_METHODS: Final = frozenset((Method.LOCK, Method.CAMPAIGN))
"""Calls that may wait indefinitely. Like streams, they fail when their login is revoked."""


class UnaryDispatcher:
    """Moves batches of unary calls through their stages."""

    def __init__(self, node: NodeState, admin: AdminService, audit: AuditLog | None) -> None:
        self._node = node
        self._admin = admin
        self._audit = audit
        self.availability = Availability(node, node.answers.fail)

    def dispatch(self, calls: Calls) -> None:
        """Serves a batch of calls. An internal error fails only these calls."""
        try:
            self._run_stages(calls)
        except Exception as error:
            self._fail(calls, calls.call_ids, error)

    def _fail(self, calls: Calls, call_ids: list[int], error: Exception) -> None:
        if calls.method in ADMIN_METHODS and BY_NUMBER[calls.method].writes:
            raise error  # These calls change the node's identity or state, and must not be left half done.
        self._node.answers.fail(call_ids, self._node.contain(error, calls.method, calls.user))

    def _run_stages(self, batch: Calls) -> None:
        """The stages of a unary call, in order. Each stage takes out the calls that it rejects or queues.

        A queued call is dispatched again when its wait is over. The node's state and the call's token are then checked
        again, because both may have changed. The call's record shows which queues it has already passed.
        """
        member, frontend, services = self._node.member, self._node.frontend, self._node.services
        # 1. The node must be able to serve the method.
        if not self.availability.admit(batch):
            return
        if member is None or frontend is None or services is None:
            self._serve_each(batch)  # admin calls and health checks
            return
        # 2. The auth gate splits the batch by user. Some changes first wait until the users are up to date.
        if batch.method in IDENTIFIED_AFTER_READ and not services.auth_gate.await_current_users(batch, self.dispatch):
            return
        has_users = member.store.accounts.enabled
        for calls in services.auth_gate.identify(batch, self.dispatch) if has_users else [batch]:
            if has_users:
                self._node.queues.clients.identified(calls.call_ids, calls.user)
                if self._audit is not None:
                    self._audit.identified(calls.call_ids, calls.user)
            # 3. Large transactions take turns at being validated.
            if not frontend.scheduler.large_txns.admit(calls):
                continue
            # 4. The user's rate limits apply.
            if has_users and not frontend.rate_limits.admit(calls):
                continue
            # 5. The service takes over, and responds through `Responses`.
            if calls.method in KEY_SPACE:
                try:
                    frontend.kv.handle(calls)
                except Exception as error:
                    self._fail(calls, calls.call_ids, error)
            else:
                self._serve_each(calls)

    def _serve_each(self, calls: Calls) -> None:
        node, method = self._node, calls.method
        for at, message in enumerate(calls.messages):
            call, values = ClientCall(calls.call_ids[at], method, node.answers, calls.user), calls.metadata_at(at)
            node.metrics.stage_times.running(call.call_id, OTHER_STAGES, [monotonic()])
            if method in REAUTHORIZED_METHODS and node.services is not None:
                call.reauthorize = partial(node.services.auth_gate.refusal, method, values, has_caught_up=True)
            if method == Method.AUTHENTICATE and values is not None:
                call.host = host_of(values[CLIENT])
                if milliseconds := values[LOGIN_TIMEOUT]:
                    call.deadline = calls.received_at + int(milliseconds) / 1000
            elif method == Method.DEFRAGMENT and values and (milliseconds := values[DEFRAGMENT_TIMEOUT]):
                call.timeout_seconds = int(milliseconds) / 1000
            try:
                if method in ADMIN_METHODS:
                    self._admin.handle(call, message, values[AUTHORIZATION] if values else None, calls.received_at)
                elif method == Method.HEALTH_CHECK:
                    node.health.check(call, message)
                else:
                    assert node.services is not None
                    node.services.by_method[method].dispatch(call, message, calls.received_at)
                    if method in _WAITING_METHODS and (login := node.services.auth_gate.login_of(method, values)):
                        assert node.frontend is not None
                        node.frontend.set_login(call.call_id, login)
            except Exception as error:
                self._fail(calls, [call.call_id], error)

    def dispatch_forwarded(self, member: Member, now: float) -> None:
        """Serves the calls that other members have forwarded to this member."""
        frontend, services = self._node.frontend, self._node.services
        assert frontend is not None and services is not None
        requests, member.peers.requests = member.peers.requests, []
        for request in requests:
            call = PeerCall(request.connection, request.request_id, request.method, member.peers, request.user)
            if request.method in PEER_METHODS:
                services.integrity.handle(call, request.sender, request.message, now)
                continue
            if request.method == Method.HASH_KV:
                guarded(member.workers, call, services.corruption.handle_hash_request)(call, request.message, now)
                continue
            if request.method != Method.LEASE_KEEP_ALIVE and request.method not in services.of_leader:
                call.error(MALFORMED_REQUEST)
                continue
            method = BY_NUMBER[request.method]
            if method == Method.LEASE_KEEP_ALIVE:
                frontend.keep_alives.renew_forwarded(call, request.message, now)
            else:
                admitted = partial(_serve_forwarded, services.of_leader[method], call, request.message, now)
                services.auth_gate.admit(
                    method, request.message, request.user, now, guarded(member.workers, call, admitted)
                )


def _serve_forwarded(
    service: UnaryService, call: PeerCall, message: bytes, now: float, refusal: EtcdError | None
) -> None:
    if refusal is not None:
        call.error(refusal)
    else:
        service.dispatch(call, message, now)
