"""Connects the slow-request log and the audit log to the engine and the node."""

from __future__ import annotations

from collections.abc import Callable
from time import monotonic
from typing import Any, Protocol

from raftkv_node import _engine
from raftkv_node.api.methods import Method
from raftkv_node.server.request_logs.audit_log import AuditLog
from raftkv_node.server.request_logs.audit_policy import AuditPolicy
from raftkv_node.server.request_logs.slow_requests import TIMED_METHODS, SlowRequestLog
from raftkv_node.server.runtime.output import Output
from raftkv_node.server.services.host import NodeContext
from raftkv_node.store.errors import EtcdError


class ObservedNode(NodeContext, Protocol):
    """The parts of the node that the request logs use."""

    def user_of(self, metadata: _engine.Metadata) -> str: ...

    def contain(self, error: Exception, method: int | str, user: str = "") -> EtcdError: ...

    def has_admin_token(self, metadata: _engine.Metadata) -> bool:
        """Returns whether a call carries the admin token."""


class RequestLogs:
    """Owns both logs, and identifies callers for them."""

    def __init__(self, node: ObservedNode, audit_output: Output | None) -> None:
        self._node = node
        config = node.config
        self._slow = SlowRequestLog(node.logger, node.metrics.stage_times, self.user_of)
        self.audit: AuditLog | None = None
        if audit_output is not None:
            policy = AuditPolicy(config.audit_write_prefixes, config.audit_read_prefixes)
            self.audit = AuditLog(policy, audit_output, config.name, self)

    def request_reports(self, engine: _engine.Engine) -> None:
        """Selects the calls that the engine reports. Must be called before the engine starts."""
        audited = self.audit.policy.methods if self.audit is not None else frozenset()
        for method in Method:
            engine.report_calls(
                method,
                slow_seconds=self._node.config.slow_request_seconds if method in TIMED_METHODS else 0.0,
                every_end=method in audited,
                with_client=method in audited or method == Method.AUTHENTICATE,  # logins take turns by host
            )

    def audit_arrivals(self, batch: _engine.Batch) -> None:
        """Shows the requests of a batch to the audit log, before they are dispatched."""
        assert self.audit is not None
        for method, call_ids, messages, metadata in batch.unary:
            self._contained(self.audit.calls_arrived, method, call_ids, messages, metadata)
        for event in batch.events:
            self._contained(self.audit.stream_event, event)

    def flush_audit(self) -> None:
        """Passes the audit records of this turn to the writer thread, and updates the audit metrics."""
        assert self.audit is not None
        self._contained(self.audit.flush)
        metrics = self._node.metrics
        metrics.audit_records, metrics.audit_dropped_records = self.audit.records, self.audit.dropped_records

    def _contained(self, function: Callable[..., None], *arguments: Any) -> None:
        """Calls `function`. A bug that one request triggers is logged, and does not stop the member."""
        try:
            function(*arguments)
        except Exception as error:
            self._node.contain(error, "request-logs")

    def call_ended(self, event: tuple[Any, ...]) -> None:
        """Handles an `EV_CALL_ENDED` event."""
        _, call_id, method, code, message, response_bytes, response_head, slow = event
        if self.audit is not None:
            self.audit.call_ended(call_id, code, message, response_head)
        if slow is not None:
            self._slow.write(call_id, method, code, response_bytes, slow)

    def drain(self, batch: _engine.Batch) -> None:
        """Handles a batch that arrives after the event loop has stopped. Only the ends of calls matter then."""
        for event in batch.events:
            if event[0] == _engine.EV_CALL_ENDED:
                self.call_ended(event)

    def close(self) -> None:
        """Queues the remaining audit records. The process waits for the writer thread when it exits."""
        if self.audit is not None:
            self.audit.close()

    # -- the `Callers` interface --------------------------------------------------------------------------------------

    @property
    def auth_enabled(self) -> bool:
        """Whether callers need credentials. A node that has not loaded its store yet assumes that they do."""
        member = self._node.member
        return member is None or member.store.accounts.enabled

    def user_of(self, metadata: _engine.Metadata) -> str:
        """Returns the user whose valid credentials a call carries, or an empty string."""
        return self._node.user_of(metadata)

    def when_identified(self, metadata: _engine.Metadata, done: Callable[[str], None]) -> None:
        """Passes the user to `done`. A lagging member first catches up if it does not know the call's token."""
        member, user = self._node.member, self.user_of(metadata)
        if user or member is None or not member.store.accounts.enabled:
            done(user)
        else:
            member.reads.add(lambda _error: self._contained(lambda: done(self.user_of(metadata))), monotonic())

    def has_admin_token(self, metadata: _engine.Metadata) -> bool:
        """Returns whether a call carries the token from `--admin-token-file`."""
        return self._node.has_admin_token(metadata)
