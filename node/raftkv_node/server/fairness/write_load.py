"""Decides how many writes of busy clients may be in flight.

A fair order alone has no effect on writes that fit in the entries in flight, and every write waits for those entries on
every member. Large entries are efficient, and small entries are quick. The size therefore depends on who is writing:

| recent writers | cost per entry | entries in flight |
| --- | --- | --- |
| one client, or equally busy clients | `FULL_ENTRY_COST` | no further limit |
| unequally busy clients | `SHARED_ENTRY_FACTOR` small entries | `LIMITED_ENTRIES_IN_FLIGHT` |
| a busy client and a light client | a small entry | `LIMITED_ENTRIES_IN_FLIGHT` |

A client is light if it has recently written much less than this member's busiest client. Each other member counts as
one client, so that a flood through this member also yields to the clients of the other members.

Cost is measured in small puts. "Recently" is measured in cost as well, because a slow member takes long to get around
to all of its busy clients.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from raftkv_node.server.fairness.clients import Client

BYTES_PER_COST: Final = 2048
"""Number of request bytes that cost as much as one small put."""
FULL_ENTRY_COST: Final = 1024
SMALL_ENTRY_COST: Final = 32
"""The minimum cost of a small entry. A member that has no more than this in progress is not saturated."""
SMALL_ENTRY_COST_PER_SECOND: Final = 25_000
"""A small entry grows by this cost for each second that the fastest commit took. A slow disk or network adds latency
without using the member's capacity, so more writes must be in flight to use it."""
PROBE_ENTRIES: Final = 8
PROBE_INTERVAL_ENTRIES: Final = 256
"""The first `PROBE_ENTRIES` small entries of each interval have the minimum cost. A member that has proposed only a
flood's entries would otherwise mistake their queueing for a slow disk, and keep them large."""
SHARED_ENTRY_FACTOR: Final = 8
LIMITED_ENTRIES_IN_FLIGHT: Final = 2

UNEQUAL_RATIO: Final = 1.5
LIGHT_RATIO: Final = 4
"""The minimum ratio of the busiest client's usage to that of a less busy client, and to that of a light client."""
SETTLING_ROUNDS: Final = 6
EARLY_LIGHT_RATIO: Final = 64
"""Until the writes in progress have been replaced `SETTLING_ROUNDS` times, usage differs by chance. Only a client below
`EARLY_LIGHT_RATIO` can then start a period of small entries."""
BUSY_COST: Final = 256
"""The recent cost below which clients are not compared, because the member has too little to do."""
MIN_HALVING_COST: Final = 4096
HALVING_ROUNDS: Final = 16
"""All usage is halved when the recent cost reaches both `MIN_HALVING_COST` and `HALVING_ROUNDS` times the cost in
progress."""

LIGHT_SECONDS: Final = 0.3
"""Time for which entries stay small after a light client's write."""
UNEQUAL_SECONDS: Final = 5.0
"""Time for which an inequality is remembered. It is long, because the limit hides the inequality that caused it."""
SATURATED_SECONDS: Final = 1.0
"""Time for which a saturation is remembered."""
_NEGLIGIBLE_USAGE: Final = 0.1


class WriteLoad:
    """The recent write usage of each client. It is tracked only while the member is `saturated`."""

    def __init__(self, weights: Mapping[str, int]) -> None:
        self._weights = weights
        self.saturated = False
        self._saturated_until = 0.0
        self._unequal_until = 0.0
        self._light_until = 0.0
        self._small_entries = 0
        self._usage: dict[Client, float] = {}
        """The recent cost of each client's writes, divided by its weight."""
        self._member_usage: dict[int, float] = {}
        """The recent cost of the applied writes that arrived through each other member."""
        self._highest_usage = 0.0
        self._recent_cost = 0
        self._cost_in_progress = 0
        """The highest cost of unanswered writes, which is halved together with the usage."""

    @property
    def is_busy(self) -> bool:
        """Whether this member's clients have recently written enough to delay each other."""
        return self._recent_cost >= BUSY_COST

    def saturate(self, cost_in_progress: int, now: float) -> None:
        """Records that more than a small entry's worth of writes is in progress."""
        self.saturated = True
        self._saturated_until = now + SATURATED_SECONDS
        if self._recent_cost >= max(MIN_HALVING_COST, HALVING_ROUNDS * self._cost_in_progress):
            self._scale(0.5)
        self._cost_in_progress = max(self._cost_in_progress, cost_in_progress)

    def record(self, client: Client, cost: int, now: float) -> bool:
        """Records writes that have arrived. Returns True if their client is light."""
        weight = self._weights.get(client, 1) if isinstance(client, str) else 1
        usage = self._usage.get(client, 0.0) + cost / weight
        self._usage[client] = usage
        self._recent_cost += cost
        if usage * UNEQUAL_RATIO > self._highest_usage:
            self._highest_usage = max(self._highest_usage, usage)
            return False
        if self._is_settled():
            self._unequal_until = now + UNEQUAL_SECONDS
        return self._check_light(usage, now)

    def record_member(self, member_id: int, cost: int, now: float) -> None:
        """Records applied writes that arrived through another member."""
        usage = self._member_usage.get(member_id, 0.0) + cost
        self._member_usage[member_id] = usage
        self._check_light(usage, now)

    def _is_settled(self) -> bool:
        return self.is_busy and self._recent_cost >= SETTLING_ROUNDS * self._cost_in_progress

    def _check_light(self, usage: float, now: float) -> bool:
        ratio = LIGHT_RATIO if self._is_settled() or now < self._light_until else EARLY_LIGHT_RATIO
        if usage * ratio > self._highest_usage or not self.is_busy:
            return False
        self._light_until = now + LIGHT_SECONDS
        return True

    def is_limited(self, now: float) -> bool:
        """Whether busy clients get less than the full entries in flight."""
        return now < self._light_until or now < self._unequal_until

    def next_entry_cost(self, now: float, commit_seconds: float) -> int:
        """Returns the cost of busy clients' writes that the next entry may carry, given the fastest commit's time."""
        if not self.is_limited(now):
            return FULL_ENTRY_COST
        small = max(SMALL_ENTRY_COST, int(commit_seconds * SMALL_ENTRY_COST_PER_SECOND))
        if now >= self._light_until:
            return min(small * SHARED_ENTRY_FACTOR, FULL_ENTRY_COST)
        is_probe = self._small_entries % PROBE_INTERVAL_ENTRIES < PROBE_ENTRIES
        self._small_entries += 1
        return SMALL_ENTRY_COST if is_probe else min(small, FULL_ENTRY_COST)

    def tick(self, now: float, writes_in_progress: int) -> None:
        """Stops tracking the usage once the saturation has ended."""
        if self.saturated and now >= self._saturated_until and writes_in_progress <= SMALL_ENTRY_COST:
            self.saturated, self._unequal_until = False, 0.0
            self._scale(0.0)

    def _scale(self, factor: float) -> None:
        self._usage = {
            client: usage * factor for client, usage in self._usage.items() if usage * factor > _NEGLIGIBLE_USAGE
        }
        self._member_usage = {
            member: usage * factor for member, usage in self._member_usage.items() if usage * factor > _NEGLIGIBLE_USAGE
        }
        self._highest_usage *= factor
        self._recent_cost = int(self._recent_cost * factor)
        self._cost_in_progress = int(self._cost_in_progress * factor)
