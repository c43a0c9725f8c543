"""Calls and streams of several users on a `SteppedNode`."""

from __future__ import annotations

from collections import defaultdict
from itertools import count
from time import monotonic
from typing import Any

from raftkv_node import _engine
from raftkv_node.api.methods import Method
from raftkv_node.pb import rpc_pb2
from raftkv_node.server.fairness.batch import Calls
from raftkv_node.server.services.auth_gate import CAPTURED_METADATA

from tests.support.polling import wait_until
from tests.support.server.stepped_node import SteppedNode
from tests.support.store.auth import add_role, add_user, grant, grant_role


def headers(values: dict[str, bytes]) -> tuple[bytes | None, ...]:
    """Returns a call's metadata in the engine's format."""
    assert values.keys() <= set(CAPTURED_METADATA)
    return tuple(values.get(name) for name in CAPTURED_METADATA)


def certificate_of(user: str) -> tuple[bytes | None, ...] | None:
    """Returns the metadata of a call with the user's client certificate, or None for an anonymous call."""
    return headers({":common-name": user.encode()}) if user else None


class Tenants:
    """A member with the users `root` and `ann`, whose role `app` may read and write [a, b). Auth starts disabled."""

    def __init__(self, stepped: SteppedNode) -> None:
        self._stepped, self._ids = stepped, count(1)
        self._responses: dict[int, list[bytes]] = defaultdict(list)
        del stepped.node.frontend.kv.handle, stepped.node.calls._serve_each
        stepped.engine.reply = lambda call_ids, messages, *_: self._record(list(zip(call_ids, messages, strict=True)))
        stepped.engine.stream_send = self._record
        stepped.engine.streams_queued_bytes = lambda: 0
        self.as_root(Method.ROLE_ADD, add_role("app"))
        self.as_root(Method.ROLE_GRANT_PERMISSION, grant("app", b"a", b"b"))
        for user, role in (("root", "root"), ("ann", "app")):
            self.as_root(Method.USER_ADD, add_user(user, no_password=True))
            self.as_root(Method.USER_GRANT_ROLE, grant_role(user, role))

    def _record(self, responses: list[tuple[int, bytes]]) -> list[int]:
        for call_id, message in responses:
            self._responses[call_id].append(message)
        return [0] * len(responses)

    def enable_auth(self) -> None:
        self.as_root(Method.AUTH_ENABLE, rpc_pb2.AuthEnableRequest())

    def as_root(self, method: Method, request: Any) -> None:
        assert not self.error(self.call("root", method, request))

    def call(self, user: str, method: Method, request: Any) -> int:
        """Starts a unary call, and returns its ID."""
        calls = Calls(method, [next(self._ids)], [request.SerializeToString()], monotonic(), [certificate_of(user)])
        call_id = calls.call_ids[0]
        self._stepped.node.calls.dispatch(calls)
        return call_id

    def stream(self, user: str, method: Method, *requests: Any) -> int:
        """Opens a stream, sends the requests, and returns the stream's ID."""
        call_id, self._stepped.now = next(self._ids), monotonic()
        self._stepped.event(_engine.EV_STREAM_OPEN, call_id, method, certificate_of(user))
        for request in requests:
            self.send(call_id, request)
        return call_id

    def send(self, call_id: int, request: Any) -> None:
        self._stepped.event(_engine.EV_STREAM_MESSAGE, call_id, request.SerializeToString())

    def receive(self, call_id: int) -> bytes | str:
        """Waits for a call's next response. Returns the error message if the call fails instead."""

        def has_result() -> bool:
            for _ in range(10):
                self._stepped.node.turn()
            return bool(self._responses[call_id]) or call_id in self._stepped.errors

        wait_until("a response", has_result, interval_seconds=0.001)
        return self._responses[call_id].pop(0) if self._responses[call_id] else self._stepped.errors[call_id]

    def error(self, call_id: int) -> str:
        """Waits for a call's next response. Returns the error message, which is empty on success."""
        result = self.receive(call_id)
        return result if isinstance(result, str) else ""
