"""Per-user limits on requests (`--user-rate-limits`) and written bytes (`--user-write-limits`), as token buckets.

A request above the limit waits instead of failing. A client with a bounded number of concurrent requests is thus slowed
to its limit without any error, and does not use the member's time with retries. The request logs limit their
output with the same `TokenBucket`.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Final

from raftkv_node.api.methods import BY_NUMBER, UNARY, Method
from raftkv_node.config.node_config import NodeConfig
from raftkv_node.server.fairness.batch import Calls
from raftkv_node.server.fairness.clients import RATE_LIMIT
from raftkv_node.server.fairness.queues import FairQueue, Queues, Waiting
from raftkv_node.server.fairness.write_cost import written_bytes
from raftkv_node.server.runtime.responses import Fail
from raftkv_node.store.errors import RESOURCE_EXHAUSTED, TOO_MANY_REQUESTS, EtcdError
from raftkv_node.store.store import Store

LimitRate = Callable[[str, int, int, bytes], bool]
"""Applies the rate limit to a stream's request, given its user, method, call ID and message. Returns True if it may be
served now, and False if it will be passed to the `resume` method of its streams. Raises `RATE_LIMITED`."""
RATE_LIMITED: Final = EtcdError(
    RESOURCE_EXHAUSTED, "raftkv: the user's request rate exceeds its limit; send fewer requests or raise the limit"
)
WRITE_LIMITED: Final = EtcdError(
    RESOURCE_EXHAUSTED, "raftkv: the user writes more bytes per second than its limit; write less or raise the limit"
)

BURST_SECONDS: Final = 1.0
"""An idle user may send the requests of this interval at once."""
MAX_WAIT_SECONDS: Final = 2.0
"""A request that would wait longer is rejected."""
MAX_WAITING_BYTES: Final = 8 << 20
"""Maximum memory of the requests that wait for one limit of one user."""


class TokenBucket:
    """Allows `burst` units at once, and then `per_second` units a second. A new bucket is full."""

    def __init__(self, per_second: float, burst: float) -> None:
        self.per_second = per_second
        self._burst = burst
        self._tokens = burst
        self._refilled_at = 0.0

    def take(self, wanted: int, now: float) -> int:
        """Takes up to `wanted` tokens, and returns their number."""
        taken = min(wanted, self._available(now))
        self._tokens -= taken
        return taken

    def take_all(self, wanted: int, now: float) -> bool:
        """Takes `wanted` tokens and returns True, or takes none if there are too few."""
        return wanted <= self._available(now) and self.take(wanted, now) == wanted

    def _available(self, now: float) -> int:
        if now > self._refilled_at:
            self._tokens = min(self._tokens + (now - self._refilled_at) * self.per_second, self._burst)
            self._refilled_at = now
        return int(self._tokens)


class _Held(Waiting):
    """One call that waits for tokens."""

    def __init__(self, call: Calls, cost: int) -> None:
        super().__init__(call.call_ids)
        self.call = call
        self.cost = cost


class _Limit(TokenBucket):
    """One limit of one user, with the calls that wait for it. A call may overdraw the bucket, which delays the next."""

    def __init__(
        self, per_second: int, cost_of: Callable[[Calls, int], int], error: EtcdError, queues: Queues, fail: Fail
    ) -> None:
        """`cost_of` returns the cost of the call at a position, or 0 if the limit does not apply to it."""
        super().__init__(per_second, per_second * BURST_SECONDS)
        self._cost_of = cost_of
        self._error = error
        self._fail = fail
        self._queue = FairQueue(queues, RATE_LIMIT, MAX_WAITING_BYTES, self._drop)
        self._waiting_cost = 0

    def admit(self, calls: Calls, position: int, now: float) -> bool:
        """Charges a call and returns True, or queues it and returns False. Raises `EtcdError` if it cannot wait."""
        cost, tokens, queue = self._cost_of(calls, position), self._available(now), self._queue
        if not cost or (tokens > 0 and not queue.length):
            self._tokens -= cost
            return True
        if self._waiting_cost - tokens >= self.per_second * MAX_WAIT_SECONDS:
            queue.queues.clients.count_rejected(calls.user, RATE_LIMIT)
            raise self._error.fresh()
        self._waiting_cost += cost
        if not queue.push(calls.user, _Held(calls.part([position]), cost), len(calls.messages[position])):
            raise self._error.fresh()
        return False

    def release(self, now: float, resume: Callable[[Calls], None]) -> None:
        """Resumes the waiting calls that the tokens allow. Their request timeout begins now."""
        while self._available(now) > 0 and (held := self._queue.pop()) is not None:
            self._waiting_cost -= held.cost
            self._tokens -= held.cost
            held.call.received_at = now
            resume(held.call)

    def _drop(self, held: _Held, error: EtcdError) -> None:
        self._waiting_cost -= held.cost
        if error is not TOO_MANY_REQUESTS:  # The caller of `admit` reports a full queue.
            self._fail(held.call_ids, error)


def _request_cost(calls: Calls, _position: int) -> int:
    """Counts the calls that read keys or write anything. Keep-alives never reach a limit."""
    method = BY_NUMBER[calls.method]
    return int(method.writes or method.kind != UNARY or method in (Method.RANGE, Method.LEADER))


class RateLimits:
    """The limits of all users. Runs on the event loop thread."""

    def __init__(
        self, config: NodeConfig, store: Store, queues: Queues, fail: Fail, clock: Callable[[], float]
    ) -> None:
        self._fail = fail
        self._clock = clock
        self._limits = {
            user: [_Limit(rate, _request_cost, RATE_LIMITED, queues, fail)]
            for user, rate in config.user_rate_limits.items()
        }
        for user, rate in config.user_write_limits.items():
            limit = _Limit(rate, partial(written_bytes, store, config), WRITE_LIMITED, queues, fail)
            self._limits.setdefault(user, []).append(limit)

    def admit(self, calls: Calls) -> bool:
        """Queues or rejects the calls above their user's limits. Returns True if any call remains."""
        for limit in self._limits.get(calls.user, ())[calls.limits_passed :]:
            calls.limits_passed += 1
            now, admitted = self._clock(), []
            for at, call_id in enumerate(calls.call_ids):
                try:
                    if limit.admit(calls, at, now):
                        admitted.append(at)
                except EtcdError as error:
                    self._fail([call_id], error)
            calls.keep(admitted)
        return bool(calls.call_ids)

    def admit_stream_request(self, user: str, method: int, call_id: int, message: bytes) -> bool:
        """The `LimitRate` of watches and range streams."""
        now = self._clock()
        request = Calls(method, [call_id], [message], now, user=user)
        return all(limit.admit(request, 0, now) for limit in self._limits.get(user, ()))

    def release(self, resume: Callable[[Calls], None]) -> None:
        """Resumes the waiting calls and stream requests that may be served now, in each user's order of arrival."""
        for limits in self._limits.values():
            for limit in limits:
                limit.release(self._clock(), resume)
