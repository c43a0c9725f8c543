"""Collects the responses of one turn, and passes them to the engine in one call for replies and one for errors.

A member also issues calls to itself, for example to expire leases. These internal calls take the same path as client
calls, but have negative IDs. Their callbacks run at the end of the turn.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence
from typing import Final, Protocol

from raftkv_node.store.errors import EtcdError

Result = bytes | EtcdError
Done = Callable[[Result], None]
Fail = Callable[[list[int], EtcdError], None]
"""Responds to the calls with these IDs with an error."""

JOINED_BY_ENGINE_BYTES: Final = 1 << 20
"""From this size on, the engine joins the parts of a response, which saves a copy."""


class ResponseTransport(Protocol):
    """The part of the engine that answers calls."""

    def reply(self, call_ids: Sequence[int], messages: Sequence[bytes]) -> None: ...
    def reply_joined(self, call_id: int, parts: Sequence[bytes]) -> None: ...
    def reply_errors(self, errors: Sequence[tuple[int, int, str]]) -> None: ...


class Responses:
    """Buffers replies and errors until :meth:`flush`. The engine ignores those for calls that have already ended."""

    def __init__(self, engine: ResponseTransport) -> None:
        self._engine = engine
        self._ids: list[int] = []
        self._messages: list[bytes] = []
        self._errors: list[tuple[int, int, str]] = []
        self._internal: dict[int, Done] = {}
        self._internal_calls = 0
        self._from_workers: Final[deque[tuple[int, Result]]] = deque()

    def expect(self, done: Done) -> int:
        """Allocates and returns the ID for an internal call. `done` receives the call's response."""
        self._internal_calls += 1
        self._internal[-self._internal_calls] = done
        return -self._internal_calls

    def ok(self, call_ids: Sequence[int], messages: Sequence[bytes]) -> None:
        """Queues a successful response for each call."""
        self._ids += call_ids
        self._messages += messages

    def error(self, call_id: int, error: EtcdError) -> None:
        """Queues an error response for one call."""
        self._errors.append((call_id, error.grpc_code, error.message))

    def fail(self, call_ids: Sequence[int], error: EtcdError) -> None:
        """Queues the same error response for several calls."""
        self._errors += [(call_id, error.grpc_code, error.message) for call_id in call_ids]

    def errors(self, errors: Sequence[tuple[int, EtcdError]]) -> None:
        """Queues error responses for several calls."""
        self._errors += [(call_id, error.grpc_code, error.message) for call_id, error in errors]

    def ok_now(self, call_id: int, parts: list[bytes]) -> None:
        """Sends the joined `parts` as a response without waiting for :meth:`flush`. Safe to call from any thread."""
        if call_id < 0:
            self._from_workers.append((call_id, b"".join(parts)))
        elif sum(map(len, parts)) < JOINED_BY_ENGINE_BYTES:
            self._engine.reply((call_id,), (b"".join(parts),))
        else:
            self._engine.reply_joined(call_id, parts)

    def many_ok_now(self, call_ids: Sequence[int], messages: Sequence[bytes]) -> None:
        """Sends several successful responses without waiting for :meth:`flush`. Safe to call from any thread."""
        if min(call_ids) >= 0:
            self._engine.reply(call_ids, messages)
            return
        for call_id, message in zip(call_ids, messages, strict=True):
            self.ok_now(call_id, [message])

    def error_now(self, call_id: int, error: EtcdError) -> None:
        """Sends an error response without waiting for :meth:`flush`. Safe to call from any thread."""
        if call_id < 0:
            self._from_workers.append((call_id, error))
        else:
            self._engine.reply_errors([(call_id, error.grpc_code, error.message)])

    def flush(self) -> bool:
        """Passes all buffered responses to the engine, and runs the callbacks of internal calls.

        Returns True if an internal call was answered, which may create more work.
        """
        internal = self._take_internal() if self._internal else []
        if self._ids:
            self._engine.reply(self._ids, self._messages)
            self._ids, self._messages = [], []
        if self._errors:
            self._engine.reply_errors(self._errors)
            self._errors = []
        for call_id, result in internal:
            done = self._internal.pop(call_id, None)
            if done is not None:
                done(result)
        return bool(internal)

    def _take_internal(self) -> list[tuple[int, Result]]:
        """Removes the responses to internal calls from the buffers, and returns them."""
        internal: list[tuple[int, Result]] = []
        if any(call_id < 0 for call_id in self._ids):
            kept = [
                (buffered_id, message)
                for buffered_id, message in zip(self._ids, self._messages, strict=True)
                if buffered_id >= 0
            ]
            internal += [
                (buffered_id, message)
                for buffered_id, message in zip(self._ids, self._messages, strict=True)
                if buffered_id < 0
            ]
            self._ids, self._messages = [buffered_id for buffered_id, _ in kept], [message for _, message in kept]
        if any(error[0] < 0 for error in self._errors):
            internal += [
                (buffered_id, EtcdError(code, text)) for buffered_id, code, text in self._errors if buffered_id < 0
            ]
            self._errors = [error for error in self._errors if error[0] >= 0]
        while self._from_workers:
            internal.append(self._from_workers.popleft())
        return internal
