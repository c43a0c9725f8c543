"""Holds back the writes of busy clients, and passes them to `Writes` one entry at a time, in a fair order.

While the member is not saturated, writes pass straight through, and their clients are not even identified. The writes
of a light client always pass. `write_load.py` decides who is light and how large an entry may be.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from typing import Final, final

from mypy_extensions import mypyc_attr

from raftkv_node.api.errors import TIMEOUT, TIMEOUT_LEADER_FAILURE
from raftkv_node.server.consensus.writes import Errors, WriteLimits, Writes, bytes_of
from raftkv_node.server.fairness.clients import FAIR_SHARE, Clients
from raftkv_node.server.fairness.queue import Client, FairQueue
from raftkv_node.server.fairness.write_load import (
    BYTES_PER_COST,
    FULL_ENTRY_COST,
    LIMITED_ENTRIES_IN_FLIGHT,
    SMALL_ENTRY_COST,
    WriteLoad,
)
from raftkv_node.store.errors import TOO_MANY_REQUESTS, EtcdError

SLICE_COST: Final = 16
"""The cost that a client may add to an entry before the next client is chosen. At least one write is added."""


@final
@mypyc_attr(acyclic=True)
class _Run:
    """Writes of one client and kind that arrived together. Each is assumed to have the same cost."""

    __slots__ = ("arrived", "call_ids", "caller", "client", "cost_each", "kind", "payloads")

    def __init__(
        self,
        client: Client,
        kind: int,
        call_ids: list[int],
        payloads: list[bytes],
        arrived: float,
        caller: bytes,
        cost_each: int,
    ) -> None:
        self.client = client
        self.kind = kind
        self.call_ids = call_ids
        self.payloads = payloads
        self.arrived = arrived
        self.caller = caller
        self.cost_each = cost_each


def _cost_by_size(count: int, size_bytes: int) -> int:
    return count * (1 + size_bytes // (count * BYTES_PER_COST))


def _cost(call_ids: list[int], payloads: list[bytes], first: int, end: int, extra_costs: dict[int, int] | None) -> int:
    """Returns the cost of the writes from position `first` to before `end`."""
    size = 0
    for at in range(first, end):
        size += len(payloads[at])
    cost = _cost_by_size(end - first, size)
    if extra_costs:
        for at in range(first, end):
            cost += extra_costs.get(call_ids[at], 0)
    return cost


class FairWrites:
    """The client writes that wait for their share of the log."""

    def __init__(self, writes: Writes, clients: Clients, limits: WriteLimits, timeout_seconds: float) -> None:
        self._writes = writes
        self._clients = clients
        self._limits = limits
        self._timeout = timeout_seconds
        self._queue: FairQueue[_Run] = FairQueue(clients.weights)
        self.load = WriteLoad(clients.weights)
        self.held = 0
        """Number of writes in the queue."""
        self._held_bytes = 0
        self._held_by_client: dict[Client, tuple[int, int]] = {}
        """The number and the total size of each client's writes in the queue."""
        self._released_for_entry = -1
        """The value of `Writes.entries_taken` at the last release."""
        self._known_writes = 1
        self._known_cost = 1
        """The number and the estimated cost of the writes that were in progress after the last arrival."""

    def accept(
        self,
        kind: int,
        call_ids: list[int],
        payloads: list[bytes],
        size_bytes: int,
        now: float,
        caller: bytes = b"",
        user: str = "",
        extra_costs: dict[int, int] | None = None,
    ) -> Errors:
        """Accepts writes of one kind and user, whose payloads total `size_bytes`.

        `extra_costs` holds the costs that do not follow from the size, by call ID (`write_cost.py`). Returns errors for
        the writes that do not fit in the queue. They belong to the client with the longest queue, and may have arrived
        earlier.
        """
        writes, load = self._writes, self.load
        count = len(call_ids)
        cost = _cost_by_size(count, size_bytes)
        if extra_costs:
            cost += sum(extra_costs.values())
        cost_in_progress = self._add_in_progress(count, cost)
        if cost_in_progress > SMALL_ENTRY_COST:
            load.saturate(cost_in_progress, now)
        elif not load.saturated:
            return writes.accept(kind, call_ids, payloads, now, caller)
        runs: list[tuple[Client, int, int, bool]] = []
        first = 0
        for client, length in self._clients.runs(call_ids, user):
            run_cost = cost if length == count else _cost(call_ids, payloads, first, first + length, extra_costs)
            runs.append((client, length, run_cost, load.record(client, run_cost, now)))
            first += length
        if not self.held and not load.is_limited(now) and self._waiting_cost() + cost <= FULL_ENTRY_COST:
            return writes.accept(kind, call_ids, payloads, now, caller)
        errors: Errors = []
        first = 0
        for client, length, run_cost, is_light in runs:
            run_ids, run_payloads = call_ids[first : first + length], payloads[first : first + length]
            first += length
            if is_light and client not in self._held_by_client and self._waiting_cost() < FULL_ENTRY_COST:
                errors += writes.accept(kind, run_ids, run_payloads, now, caller)
            else:
                self._queue.push(client, _Run(client, kind, run_ids, run_payloads, now, caller, run_cost // length))
                self._count_held(client, length, bytes_of(run_payloads))
        return errors + self._shed()

    def _waiting_cost(self) -> int:
        return max(self._writes.waiting, self._writes.waiting_bytes // BYTES_PER_COST)

    def _in_progress(self) -> int:
        return self.held + self._writes.waiting + self._writes.pending

    def _add_in_progress(self, count: int, cost: int) -> int:
        """Records `count` new writes, and returns the estimated cost of all writes in progress.

        The earlier writes are assumed to finish at their average cost. An overestimate would last, because `WriteLoad`
        compares clients only after they have written several times the highest estimate.
        """
        earlier = self._in_progress()
        known = min(earlier, self._known_writes)
        self._known_cost = self._known_cost * known // self._known_writes + (earlier - known) + cost
        self._known_writes = earlier + count
        return self._known_cost

    def _count_held(self, client: Client, count: int, size_bytes: int) -> None:
        self.held += count
        self._held_bytes += size_bytes
        count_before, bytes_before = self._held_by_client.get(client, (0, 0))
        if count_before + count:
            self._held_by_client[client] = (count_before + count, bytes_before + size_bytes)
        else:
            self._held_by_client.pop(client, None)

    def _shed(self) -> Errors:
        """Rejects the newest writes of the clients with the longest queues, until the limits are met."""
        limits = self._limits
        errors: Errors = []
        while True:
            excess = self.held + self._writes.waiting - limits.max_waiting_requests
            excess_bytes = self._held_bytes - limits.max_waiting_bytes
            if self.held <= 1 or (excess <= 0 and excess_bytes <= 0):
                return errors
            client = self._longest_queue(by_bytes=excess <= 0)
            run = self._queue.pop_newest(client)
            count = size_bytes = 0
            while run.call_ids and count < self.held - 1 and (count < excess or size_bytes < excess_bytes):
                errors.append((run.call_ids.pop(), TOO_MANY_REQUESTS))
                size_bytes += len(run.payloads.pop())
                count += 1
            self._count_held(client, -count, -size_bytes)
            self._clients.count_rejected(client, FAIR_SHARE, count)
            if run.call_ids:
                self._queue.push(client, run)

    def _longest_queue(self, by_bytes: bool) -> Client:
        held = self._held_by_client
        return max(held, key=lambda client: held[client][1] if by_bytes else held[client][0])

    def may_release(self, now: float) -> bool:
        """Whether writes are held, and the next entry can be proposed and has not received its share of them yet."""
        writes = self._writes
        if not self.held or self._waiting_cost() >= FULL_ENTRY_COST:
            return False
        if writes.waiting:
            # An entry is due anyway. Busy clients share it, because light clients could otherwise starve them.
            is_new_entry = writes.entries_taken != self._released_for_entry
            return is_new_entry and writes.may_propose()
        slots = self._limits.max_entries_in_flight
        if self.load.is_limited(now):
            slots = min(slots, LIMITED_ENTRIES_IN_FLIGHT)
        return writes.entries_in_flight < slots

    def release(self, now: float) -> Errors:
        """Passes the held writes for the next entry to `Writes`, if that is allowed. Returns the errors of `Writes`."""
        errors: Errors = []
        if not self.may_release(now):
            return errors
        self._released_for_entry = self._writes.entries_taken
        budget = self.load.entry_cost(now, self._writes.fastest_commit_seconds)
        if not self.load.is_limited(now):
            budget -= self._waiting_cost()  # the remainder of the last release, if its entry was full
        slice_cost = SLICE_COST if len(self._held_by_client) > 1 else budget
        while budget > 0 and (found := self._queue.pop()) is not None:
            client, run = found
            count = max(1, min(budget, slice_cost) // run.cost_each)
            call_ids, payloads = run.call_ids[:count], run.payloads[:count]
            if count < len(run.call_ids):
                del run.call_ids[:count]
                del run.payloads[:count]
                self._queue.push_front(client, run)
            cost = len(call_ids) * run.cost_each
            budget -= cost
            self._queue.charge(client, float(cost))
            self._count_held(client, -len(call_ids), -bytes_of(payloads))
            if run.arrived < now:
                self._clients.count_delayed(client, FAIR_SHARE, len(call_ids))
            errors += self._writes.accept(run.kind, call_ids, payloads, run.arrived, run.caller)
        return errors

    def cancel(self, call_ids: Collection[int]) -> None:
        """Drops the held writes of cancelled calls."""

        def is_emptied(run: _Run) -> bool:
            kept = [at for at, call_id in enumerate(run.call_ids) if call_id not in call_ids]
            if len(kept) < len(run.call_ids):
                payloads = [run.payloads[at] for at in kept]
                self._count_held(run.client, len(kept) - len(run.call_ids), bytes_of(payloads) - bytes_of(run.payloads))
                run.call_ids, run.payloads = [run.call_ids[at] for at in kept], payloads
            return not kept

        if self.held:
            self._queue.remove(is_emptied)

    def tick(self, now: float, has_leader: bool) -> Errors:
        """Removes the writes that have exceeded the request timeout, and returns their errors."""
        self.load.tick(now, self._in_progress())
        self._queue.forget_idle()
        if not self.held:
            return []
        oldest = now - self._timeout
        return self._fail(lambda run: run.arrived <= oldest, TIMEOUT if has_leader else TIMEOUT_LEADER_FAILURE)

    def abandon(self, error: EtcdError) -> Errors:
        """Removes all held writes at shutdown, and returns `error` for each."""
        return self._fail(lambda _run: True, error)

    def _fail(self, matches: Callable[[_Run], bool], error: EtcdError) -> Errors:
        errors: Errors = []
        for run in self._queue.remove(matches):
            self._count_held(run.client, -len(run.call_ids), -bytes_of(run.payloads))
            errors += [(call_id, error) for call_id in run.call_ids]
        return errors
