"""Combines the fair queues of a member, and decides when reads must yield to writes."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from raftkv_node.config import NodeConfig
from raftkv_node.server.consensus.timestamps import NO_MEMBER
from raftkv_node.server.consensus.writes import Errors, WriteLimits, Writes
from raftkv_node.server.fairness.clients import Clients, Connections
from raftkv_node.server.fairness.jobs import ClientJobs
from raftkv_node.server.fairness.writes import FairWrites
from raftkv_node.server.metrics.counters import Metrics
from raftkv_node.server.runtime.workers import Workers

RECENT_WRITE_SECONDS: Final = 1.0


class Scheduler:
    """The fair queues for writes and for worker jobs. Runs on the event loop thread."""

    def __init__(
        self,
        config: NodeConfig,
        own_id: int,
        writes: Writes,
        limits: WriteLimits,
        connections: Connections,
        workers: Workers,
        metrics: Metrics,
        clock: Callable[[], float],
    ) -> None:
        self._own_id = own_id
        self._clock = clock
        self.clients = Clients(connections, metrics, config.user_weights, config.user_rate_limits)
        self.writes = FairWrites(writes, self.clients, limits, config.request_timeout_seconds)
        self.jobs = ClientJobs(workers.submit, self.clients, clock)
        self.reads_yield = False
        """Whether reads are done in shorter slices, because the cluster has writes that are otherwise served at once.
        Under a heavy write load, turns are long anyway and short slices would starve the reads."""
        self.jobs_yield = False
        """Whether `reads_yield` holds and workers are reading."""
        self._revision = 0
        self._written_until = 0.0

    def entry_applied(self, origin: int, writes: int) -> None:
        """Records an applied entry with `writes` writes that arrived through the member `origin`."""
        if origin not in (self._own_id, NO_MEMBER):
            self.writes.load.record_member(origin, writes, self._clock())

    def tick(self, now: float, revision: int, has_leader: bool) -> Errors:
        """Runs the periodic work, given the store's revision. Returns errors for the writes that have timed out."""
        if revision != self._revision:
            self._revision, self._written_until = revision, now + RECENT_WRITE_SECONDS
        errors = self.writes.tick(now, has_leader)
        self.reads_yield = now < self._written_until and not self.writes.load.is_busy
        self.jobs_yield = self.jobs.tick() and self.reads_yield
        return errors
