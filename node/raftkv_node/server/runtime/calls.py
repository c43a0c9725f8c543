"""Infrequent unary calls, which are answered individually.

A call comes from a client, or from another member on a client's behalf (`peers/forwarded.py`).
"""

from __future__ import annotations

import math
from collections.abc import Callable
from typing import Protocol

from raftkv_node.server.runtime.responses import Responses
from raftkv_node.store.errors import EtcdError


class Call(Protocol):
    """The destination of a response. Exactly one of `ok` and `error` must be called, once."""

    method: int
    forwarded: bool
    """Whether another member forwarded the call. Such a call is not forwarded again."""
    user: str
    """The authenticated user. Empty for an anonymous call."""

    def ok(self, message: bytes) -> None:
        """Answers with a message."""

    def error(self, error: EtcdError) -> None:
        """Answers with an error."""


def respond_with(call: Call, result: bytes | EtcdError) -> None:
    """Responds to `call` with `result`, which is an encoded response or an error."""
    if isinstance(result, EtcdError):
        call.error(result)
    else:
        call.ok(result)


class ClientCall:
    """A unary call that a client sent directly to this member."""

    forwarded = False
    timeout_seconds = math.inf
    """The time that remained until the call's deadline when it arrived. The engine reports it only for Defragment."""
    deadline = math.inf
    """The monotonic time at which the client stops waiting. It is set only for logins."""
    host = ""
    """The client's IP address. It is set only for logins, which take turns by host."""
    reauthorize: Callable[[], EtcdError | None] | None = None
    """Returns an error if the caller may no longer receive the response."""

    def __init__(self, call_id: int, method: int, answers: Responses, user: str = "") -> None:
        self.call_id = call_id
        self.method = method
        self.user = user
        self._answers = answers

    def ok(self, message: bytes) -> None:
        """Answers with a message, unless the caller has lost its access meanwhile."""
        if self.reauthorize is not None and (denied := self.reauthorize()) is not None:
            self.error(denied)
        else:
            self._answers.ok((self.call_id,), (message,))

    def error(self, error: EtcdError) -> None:
        """Answers with an error."""
        self._answers.error(self.call_id, error)
