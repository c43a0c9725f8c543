"""Dispatches unary calls that are handled one at a time.

A service defines one handler method per RPC. The method registry supplies the RPC names and request types.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Collection, Mapping
from typing import Any, TypeAlias

from google.protobuf.message import DecodeError, Message

from raftkv_node.api.methods import BY_NUMBER, KEY_SPACE, UNARY, Method
from raftkv_node.server.runtime.calls import Call
from raftkv_node.store.errors import MALFORMED_REQUEST

Handler: TypeAlias = Callable[[Call, Any, float], None]
"""A handler, which receives the call, the decoded request and the current turn's time."""


def handler_name(method: Method) -> str:
    """Returns the name of an RPC's handler, for example `_member_list` for `MemberList` and `_hash_kv` for `HashKV`."""
    return re.sub(r"(?<=[a-z])(?=[A-Z])", "_", f"_{method.rpc}").lower()


class UnaryService:
    """Base class that dispatches the unary RPCs of one or more gRPC services to handler methods."""

    def __init__(self, services: Collection[str]) -> None:
        """Looks up the handlers. Raises AttributeError if an RPC in the registry has none."""
        self.handlers: Mapping[int, Handler] = {
            int(method): getattr(self, handler_name(method))
            for method in Method
            if method.service in services and method.kind == UNARY and method not in KEY_SPACE
        }

    def dispatch(self, call: Call, message: bytes, now: float) -> None:
        """Decodes the request of one call and passes it to its handler."""
        try:
            request: Message = BY_NUMBER[call.method].request.FromString(message)
        except DecodeError:
            call.error(MALFORMED_REQUEST)
            return
        self.handlers[call.method](call, request, now)
