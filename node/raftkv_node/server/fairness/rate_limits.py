"""Per-user request rate limits (`--user-rate-limits`), as token buckets with a bounded queue.

A request above the limit waits instead of failing. A client with a bounded number of concurrent requests is thus slowed
to its limit without any error, and does not use the member's time with retries. The request logs limit their
output with the same `TokenBucket`.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Mapping
from typing import Final, Generic, TypeVar

from raftkv_node.store.errors import RESOURCE_EXHAUSTED, EtcdError

Request = TypeVar("Request")

LimitRate = Callable[[str, int, int, bytes], bool]
"""Applies the rate limit to a stream's request, given its user, method, call ID and message. Returns True if it may be
served now, and False if it will be passed to the `resume` method of its streams. Raises `RATE_LIMITED`."""
RATE_LIMITED: Final = EtcdError(
    RESOURCE_EXHAUSTED, "raftkv: the user's request rate exceeds its limit; send fewer requests or raise the limit"
)

BURST_SECONDS: Final = 1.0
"""An idle user may send the requests of this interval at once."""
MAX_WAIT_SECONDS: Final = 2.0
"""A request that would wait longer is rejected."""
MAX_WAITING_REQUESTS: Final = 10_000
MAX_WAITING_BYTES: Final = 8 << 20
"""Limits for the waiting requests of one user. The last request may exceed the size limit."""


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


class _Bucket(TokenBucket, Generic[Request]):
    """The tokens and the waiting requests of one user."""

    def __init__(self, per_second: int) -> None:
        super().__init__(per_second, per_second * BURST_SECONDS)
        self.waiting: deque[tuple[Request, int]] = deque()
        """The waiting requests with their sizes."""
        self.waiting_bytes = 0


class RateLimits(Generic[Request]):
    """The token buckets and the waiting requests of the users that have a rate limit."""

    def __init__(self, per_second: Mapping[str, int]) -> None:
        self._buckets = {user: _Bucket[Request](rate) for user, rate in per_second.items()}
        self.waiting = 0
        """Number of waiting requests of all users."""

    def admit(self, user: str, requests: int, now: float) -> int:
        """Returns how many of the user's new requests may be served now. The others must be passed to `hold`."""
        bucket = self._buckets.get(user)
        if bucket is None:
            return requests
        return 0 if bucket.waiting else bucket.take(requests, now)

    def hold(self, user: str, request: Request, size_bytes: int) -> bool:
        """Queues a request that was not admitted. Returns False if it must be rejected instead."""
        bucket = self._buckets[user]
        limit = min(bucket.per_second * MAX_WAIT_SECONDS, MAX_WAITING_REQUESTS)
        if len(bucket.waiting) >= limit or bucket.waiting_bytes >= MAX_WAITING_BYTES:
            return False
        bucket.waiting.append((request, size_bytes))
        bucket.waiting_bytes += size_bytes
        self.waiting += 1
        return True

    def discard(self, matches: Callable[[Request], bool]) -> None:
        """Removes the waiting requests for which `matches` returns True."""
        for bucket in self._buckets.values():
            kept = deque(waiting for waiting in bucket.waiting if not matches(waiting[0]))
            self.waiting -= len(bucket.waiting) - len(kept)
            bucket.waiting, bucket.waiting_bytes = kept, sum(size_bytes for _, size_bytes in kept)

    def take_due(self, now: float) -> list[Request]:
        """Removes and returns the waiting requests that may be served now, each user's in their order of arrival."""
        due: list[Request] = []
        for bucket in self._buckets.values():
            for _ in range(bucket.take(len(bucket.waiting), now)):
                request, size_bytes = bucket.waiting.popleft()
                bucket.waiting_bytes -= size_bytes
                due.append(request)
        self.waiting -= len(due)
        return due
