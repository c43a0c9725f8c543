"""Combines the fair queues of a member, and decides when reads must yield to writes."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from raftkv_node.config.node_config import NodeConfig
from raftkv_node.server.consensus.writes import Writes
from raftkv_node.server.fairness.jobs import ClientJobs
from raftkv_node.server.fairness.large_txns import LargeTxns
from raftkv_node.server.fairness.queues import Queues
from raftkv_node.server.fairness.writes import FairWrites
from raftkv_node.server.runtime.memory_limit import MemoryBudget
from raftkv_node.server.runtime.responses import Fail
from raftkv_node.server.runtime.workers import Workers

RECENT_WRITE_SECONDS: Final = 1.0


class Scheduler:
    """The queues for large transactions, writes and worker jobs. Runs on the event loop thread."""

    def __init__(
        self,
        config: NodeConfig,
        writes: Writes,
        queues: Queues,
        memory: MemoryBudget,
        fail: Fail,
        workers: Workers,
        clock: Callable[[], float],
    ) -> None:
        self.queues = queues
        self.clients = queues.clients
        self.jobs = ClientJobs(workers.submit, queues, clock)
        self.large_txns = LargeTxns(config, self.jobs, workers.done.append, fail, memory.write_queue_bytes, clock)
        self.writes = FairWrites(writes, queues, fail, memory.write_queue_bytes, config.request_timeout_seconds)
        self.reads_yield = False
        """Whether reads are done in shorter slices, because the cluster has writes that are otherwise served at once.
        Under a heavy write load, turns are long anyway and short slices would starve the reads."""
        self.jobs_yield = False
        """Whether `reads_yield` holds and workers are reading."""
        self._revision = 0
        self._written_until = 0.0

    def tick(self, now: float, revision: int) -> None:
        """Runs the periodic work, given the store's revision."""
        if revision != self._revision:
            self._revision, self._written_until = revision, now + RECENT_WRITE_SECONDS
        self.writes.tick(now)
        self.reads_yield = now < self._written_until and not self.writes.load.is_busy
        self.jobs_yield = self.jobs.tick() and self.reads_yield
