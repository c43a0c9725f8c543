"""Responds to clients while a member repairs or saves its files without its normal event loop."""

from __future__ import annotations

from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Any, Final

from google.protobuf.message import DecodeError

from raftkv_node import _engine
from raftkv_node.api import http
from raftkv_node.api.methods import Method
from raftkv_node.config.node_config import NodeConfig
from raftkv_node.pb import admin_pb2
from raftkv_node.server.datadir.identity import Identity
from raftkv_node.server.membership.members import to_proto
from raftkv_node.server.metrics.collector import Values
from raftkv_node.server.runtime import versions
from raftkv_node.server.runtime.conditions import RETRIED_LIKE_WRITES, WRITE_NOT_ACCEPTED, Condition
from raftkv_node.server.runtime.faults import DAMAGED, INTERNAL_FAULT
from raftkv_node.server.runtime.internal_errors import InternalErrors
from raftkv_node.server.services.admin import TokenFile
from raftkv_node.server.services.auth_gate import AUTHORIZATION
from raftkv_node.server.services.probes import INTERNAL_ERROR
from raftkv_node.server.services.scrapes import render_metrics
from raftkv_node.store.errors import MALFORMED_REQUEST, EtcdError

POLL_SECONDS: Final = 0.05


def poll_during(job: Callable[[], None], poll: Callable[[], Any]) -> None:
    """Runs `job` on a thread, and calls `poll` until the job has finished. Raises the job's exception."""
    with ThreadPoolExecutor(1, "save-files") as pool:
        try:
            result = pool.submit(job)
        except RuntimeError:  # The process may have failed because it cannot start a thread.
            return job()
        while not result.done():
            poll()
        return result.result()


class OfflineResponder:
    """Answers probes, /metrics and Describe, and rejects all other calls with `rejection`."""

    def __init__(
        self,
        config: NodeConfig,
        identity: Identity,
        engine: _engine.Engine,
        integrity: Callable[[admin_pb2.DescribeRequest], admin_pb2.Integrity],
        metric_values: Callable[[], Values],
        errors: InternalErrors,
        rejection: EtcdError = DAMAGED,
    ) -> None:
        self._identity, self._engine, self._integrity = identity, engine, integrity
        self._token = TokenFile(config.admin_token_file)
        self._metric_values, self._errors, self._rejection = metric_values, errors, rejection

    def poll(self) -> _engine.Batch:
        """Responds to the clients in the next batch. Returns the batch, which may also have input from peers."""
        batch = self._engine.poll(POLL_SECONDS)
        for method, call_ids, messages, metadata in batch.unary:
            for at, call_id in enumerate(call_ids):
                self._handle_call(method, call_id, messages[at], metadata[at] if metadata else None)
        for event in batch.events:
            if event[0] == _engine.EV_STREAM_OPEN:
                self._engine.drain_callers([event[1]])
                self._engine.stream_close(event[1], self._rejection.grpc_code, self._rejection.message)
            elif event[0] == _engine.EV_HTTP:
                try:
                    reply = self._respond_to(http.parse(event[2], event[3]))
                except Exception as fault:
                    self._errors.report("http", fault)
                    reply = INTERNAL_ERROR
                self._engine.http_reply(event[1], reply.status, reply.content_type, reply.body, reply.headers)
        return batch

    def _handle_call(self, method: int, call_id: int, message: bytes, metadata: _engine.Metadata) -> None:
        """Answers Describe. It always requires the admin token, because the users cannot be read."""
        error = WRITE_NOT_ACCEPTED if method in RETRIED_LIKE_WRITES else self._rejection
        if method == Method.DESCRIBE and metadata is not None and self._token.has(metadata[AUTHORIZATION]):
            try:
                self._engine.reply([call_id], [self._describe(admin_pb2.DescribeRequest.FromString(message))])
                return
            except DecodeError:
                error = MALFORMED_REQUEST
            except Exception as fault:
                self._errors.report(Method.DESCRIBE.path, fault)
                error = INTERNAL_FAULT
        self._engine.drain_callers([call_id])  # M20
        self._engine.reply_errors([(call_id, error.grpc_code, error.message)])

    def _describe(self, request: admin_pb2.DescribeRequest) -> bytes:
        return admin_pb2.DescribeResponse(
            identity=to_proto(self._identity), version=versions.RAFTKV_VERSION, integrity=self._integrity(request)
        ).SerializeToString()

    def _respond_to(self, query: http.HttpQuery | http.HttpReply) -> http.HttpReply:
        """Reports the member as alive but not ready. Liveness probes use the serializable checks."""
        match query:
            case http.HttpReply():
                return query
            case http.VersionQuery():
                return http.render_version(versions.ETCD_VERSION, versions.CLUSTER_VERSION)
            case http.MetricsQuery():
                return render_metrics(self._metric_values())
            case http.HealthQuery():
                return http.render_health("" if query.serializable else Condition.REPAIR_MODE.value.health)
            case http.ProbeQuery():
                failures = {check: self._rejection.message for check in query.checks if check != "serializable_read"}
                return http.render_probe(query, failures)
