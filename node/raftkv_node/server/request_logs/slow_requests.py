"""The slow-request log, which writes a warning for a request that takes longer than a threshold.

The engine detects slow calls, so a call that is not slow costs nothing here. A line never contains a value, because
only the key fields of a request are read.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

from raftkv_node import _engine
from raftkv_node.api.methods import BY_NUMBER, UNARY, Method
from raftkv_node.server.auth.clients import split_client
from raftkv_node.server.fairness.rate_limits import TokenBucket
from raftkv_node.server.metrics.counters import GRPC_CODES, StageTimes
from raftkv_node.server.request_logs.protobuf_heads import Head
from raftkv_node.server.runtime.log import Logger
from raftkv_node.util.key_text import key_text

BURST_LINES: Final = 10
LINES_PER_SECOND: Final = 1.0
"""The rate limit. It applies to each method separately, because one expensive Range makes many Puts slow, and their
lines must not displace its line."""
_WAIT_BY_DESIGN: Final = (Method.LOCK, Method.CAMPAIGN, Method.READ_LOG)
TIMED_METHODS: Final = frozenset(
    int(method)
    for method in Method
    if (method.kind == UNARY and method not in _WAIT_BY_DESIGN) or method == Method.RANGE_STREAM
)
"""The methods whose calls can be slow. Other calls last until an event occurs or the client ends them."""

# Field numbers in rpc.proto.
_KEY, _RANGE_END = 1, 2
_COMPARE, _SUCCESS, _FAILURE = 1, 2, 3
_COMPARE_KEY, _COMPARE_RANGE_END = 3, 64
_OPERATIONS: Final = {1: Method.RANGE, 2: Method.PUT, 3: Method.DELETE_RANGE, 4: Method.TXN}

SlowCall = tuple[bytes, "_engine.Metadata", bytes, int, float, float, int]
"""The details of a slow call in `EV_CALL_ENDED`."""


def first_key_range(method: int, request_head: bytes) -> tuple[bytes, bytes]:
    """Returns the key and range end of a request, or the first ones of a transaction. Both are empty if it has none."""
    fields = Head(request_head).strings
    if method in (Method.RANGE, Method.RANGE_STREAM, Method.DELETE_RANGE):
        return fields.get(_KEY, b""), fields.get(_RANGE_END, b"")
    if method == Method.PUT:
        return fields.get(_KEY, b""), b""
    if method == Method.TXN:
        if _COMPARE in fields:
            compare = Head(fields[_COMPARE]).strings
            return compare.get(_COMPARE_KEY, b""), compare.get(_COMPARE_RANGE_END, b"")
        for number, request in Head(fields.get(_SUCCESS) or fields.get(_FAILURE, b"")).strings.items():
            if number in _OPERATIONS:
                return first_key_range(_OPERATIONS[number], request)
    return b"", b""


class SlowRequestLog:
    """Writes the engine's reports of slow calls to the member's log, within the rate limit."""

    def __init__(self, logger: Logger, stage_times: StageTimes, user_of: Callable[[_engine.Metadata], str]) -> None:
        self._logger = logger
        self._stage_times = stage_times
        self._user_of = user_of
        self._lines_by_method = {int(method): TokenBucket(LINES_PER_SECOND, BURST_LINES) for method in Method}
        self._slow_calls_at_last_line = 0

    def write(self, call_id: int, method: int, code: int, response_bytes: int, slow: SlowCall) -> None:
        """Logs one slow call, unless its method has reached the rate limit."""
        client, metadata, request_head, request_bytes, began_at, ended_at, slow_calls = slow
        if not self._lines_by_method[method].take(1, ended_at):
            return
        address, certificate = split_client(client)
        key, range_end = first_key_range(method, request_head)
        omitted, self._slow_calls_at_last_line = slow_calls - self._slow_calls_at_last_line - 1, slow_calls
        fields: dict[str, Any] = {
            "method": BY_NUMBER[method].rpc,
            "user": self._user_of(metadata),
            "address": address,
            "certificate": certificate or None,
            "key": key_text(key) or None,
            "range_end": key_text(range_end) or None,
            "code": GRPC_CODES[code],
            "request_bytes": request_bytes,
            "response_bytes": response_bytes,
            "total_ms": _milliseconds(ended_at - began_at),
            **self._stages(call_id, began_at, ended_at),
            "omitted": omitted or None,
        }
        self._logger.warn("slow request", **{name: value for name, value in fields.items() if value is not None})

    def _stages(self, call_id: int, began_at: float, ended_at: float) -> dict[str, float]:
        """Returns the duration of each stage of a call. The durations add up to the call's total time."""
        names, boundaries = self._stage_times.find(call_id)
        durations = {}
        for name, boundary in zip(names, (*boundaries, ended_at), strict=False):  # an unknown call has no names
            stage_end = min(max(boundary, began_at), ended_at)
            durations[f"{name}_ms"] = _milliseconds(stage_end - began_at)
            began_at = stage_end
        return durations


def _milliseconds(seconds: float) -> float:
    return round(seconds * 1000, 1)
