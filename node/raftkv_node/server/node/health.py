"""The gRPC health service. The node is healthy while it serves client requests."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from google.protobuf.message import DecodeError

from raftkv_node import _engine
from raftkv_node.pb import health_pb2
from raftkv_node.server.runtime.calls import Call
from raftkv_node.store.errors import (
    MALFORMED_REQUEST,
    NOT_FOUND,
    EtcdError,
)

UNKNOWN_SERVICE: Final = EtcdError(NOT_FOUND, "unknown service")
_MAX_HEALTH_WATCHES: Final = 10_000
"""Maximum number of open health streams. Further ones are rejected."""


class HealthService:
    """Answers health checks, and sends each change of the status to the open health streams."""

    def __init__(self, engine: _engine.Engine, is_healthy: Callable[[], bool]) -> None:
        self._engine = engine
        self._is_healthy = is_healthy
        self.streams: dict[int, bool | None] = {}
        """Last health status sent on each stream. None if the stream asked about an unknown service."""

    def check(self, call: Call, message: bytes) -> None:
        """Answers a unary health check."""
        error = _request_error(message)
        if error is None:
            call.ok(self._response().SerializeToString())
        else:
            call.error(error)

    def open(self, call_id: int) -> None:
        """Registers a health stream, or closes it if too many are open."""
        if len(self.streams) >= _MAX_HEALTH_WATCHES:
            self._engine.stream_close(call_id, 8, "raftkv: too many health streams")
        else:
            self.streams[call_id] = not self._is_healthy()

    def receive(self, call_id: int, message: bytes) -> None:
        """Answers the request on a health stream with the current status."""
        if _request_error(message) is None:
            self._send_health(call_id)
        else:
            self.streams[call_id] = None
            response = health_pb2.HealthCheckResponse
            self._engine.stream_send([(call_id, response(status=response.SERVICE_UNKNOWN).SerializeToString())])

    def broadcast(self) -> None:
        """Sends the status to each stream on which it has changed."""
        for call_id in list(self.streams):
            self._send_health(call_id)

    def close_streams(self, error: EtcdError) -> None:
        """Sends the last status and ends all streams, which would otherwise keep their connections open."""
        self.broadcast()
        for call_id in self.streams:
            self._engine.stream_close(call_id, error.grpc_code, error.message)
        self.streams.clear()

    def _response(self) -> health_pb2.HealthCheckResponse:
        response = health_pb2.HealthCheckResponse
        return response(status=response.SERVING if self._is_healthy() else response.NOT_SERVING)

    def _send_health(self, call_id: int) -> None:
        healthy = self._is_healthy()
        if self.streams.get(call_id) not in (None, healthy):
            self.streams[call_id] = healthy
            self._engine.stream_send([(call_id, self._response().SerializeToString())])


def _request_error(message: bytes) -> EtcdError | None:
    """Returns the error for an invalid health request, or None. As in etcd, only the whole server has a health
    status."""
    try:
        return UNKNOWN_SERVICE if health_pb2.HealthCheckRequest.FromString(message).service else None
    except DecodeError:
        return MALFORMED_REQUEST
