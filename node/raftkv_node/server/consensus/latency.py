"""Divides the latency of a write into stages, which docs/reference/metrics.md defines.

Every member times its own appends. A Raft follower can therefore attribute the time of a write that it forwarded
without any help from the leader. No stage extends past the commit, so the stages add up to the write's latency even if
the other members commit the entry before it is durable here.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import final

from mypy_extensions import mypyc_attr

from raftkv_node.server.consensus.writes import NO_CALL, Proposal
from raftkv_node.server.metrics.counters import STAGES, Metrics


@final
@mypyc_attr(acyclic=True)
class _Append:
    """One append of entries to the local log. Times are monotonic, in seconds, and 0 until the event occurs."""

    __slots__ = ("acknowledged", "as_leader", "began", "durable", "first_index", "ready_number")

    def __init__(self, ready_number: int, first_index: int, as_leader: bool, began: float) -> None:
        self.ready_number = ready_number
        self.first_index = first_index
        self.as_leader = as_leader
        self.began = began
        self.durable = 0.0
        self.acknowledged = 0.0


class WriteLatency:
    """Keeps the times of each append until its entries are applied, and records the stages of those entries."""

    def __init__(self, metrics: Metrics, clock: Callable[[], float]) -> None:
        self._metrics = metrics
        self._clock = clock
        stages = metrics.stages
        self._queue, self._append, self._replicate = stages["queue"], stages["append"], stages["replicate"]
        self._quorum, self._apply, self._reply = stages["quorum"], stages["apply"], stages["reply"]
        self._undurable: deque[_Append] = deque()
        self._unapplied: deque[_Append] = deque()
        self._current = _Append(0, 0, False, 0.0)
        """The append of the entry that is being applied."""

    def append_began(self, ready_number: int, first_index: int, as_leader: bool) -> None:
        """Starts to time an append, which replaces any entries from `first_index` on."""
        unapplied = self._unapplied
        while unapplied and unapplied[-1].first_index >= first_index:
            unapplied.pop()
        append = _Append(ready_number, first_index, as_leader, self._clock())
        self._undurable.append(append)
        unapplied.append(append)

    def durable(self, ready_number: int) -> None:
        """Records that the appends up to this `Ready` are durable."""
        while self._undurable and self._undurable[0].ready_number <= ready_number:
            append = self._undurable.popleft()
            append.durable = self._clock()
            self._metrics.append.add(append.durable - append.began)

    def acknowledged(self, index: int) -> None:
        """Records that another member has acknowledged the entries up to `index`."""
        for append in reversed(self._unapplied):
            if append.acknowledged:
                break
            if append.first_index <= index:
                append.acknowledged = self._clock()

    def applying(self, index: int) -> None:
        """Selects the entry that the `record_` methods refer to, and forgets earlier appends."""
        while self._unapplied and self._unapplied[0].first_index <= index:
            self._current = self._unapplied.popleft()

    def record_own(self, proposal: Proposal, committed: float, applied: float) -> None:
        """Records the stages of an entry that this member proposed, once for each client's request in it."""
        append = self._current
        began = max(proposal.proposed, min(append.began, committed))
        durable = max(began, min(append.durable or committed, committed))
        acknowledged = max(durable, min(append.acknowledged, committed))
        if not append.as_leader:
            # The round trip to the leader counts as `replicate`, although it precedes the local append.
            acknowledged = durable
            durable -= began - proposal.proposed
            began = proposal.proposed
        requests = len(proposal.call_ids) - proposal.call_ids.count(NO_CALL)
        self._queue.add(began - proposal.received, requests)
        self._append.add(durable - began, requests)
        self._replicate.add(acknowledged - durable, requests)
        self._quorum.add(committed - acknowledged, requests)
        self._apply.add(applied - committed, requests)
        self._reply.add(self._clock() - applied, requests)
        self._metrics.commit.add(committed - proposal.received, requests)
        self._metrics.stage_times.note(proposal.call_ids, STAGES, [began, durable, acknowledged, committed, applied])

    def record_forwarded(self, committed: float) -> None:
        """Records the stages of another member's entry, if this member appended it as the leader."""
        append = self._current
        if not append.as_leader:
            return
        durable = min(append.durable or committed, committed)
        acknowledged = max(durable, min(append.acknowledged, committed))
        stages = self._metrics.forwarded_stages
        stages["append"].add(durable - append.began)
        stages["replicate"].add(acknowledged - durable)
        stages["quorum"].add(committed - acknowledged)
        self._metrics.forwarded_commit.add(committed - append.began)
