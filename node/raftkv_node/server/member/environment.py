"""The dependencies of a member: its clocks, randomness, files, log, store, Raft core and peer connections."""

from __future__ import annotations

import random
from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext
from dataclasses import replace
from pathlib import Path
from time import monotonic
from typing import Any

from raftkv_node.adr.files import Files
from raftkv_node.adr.log import Log
from raftkv_node.adr.open_state import Recovered
from raftkv_node.adr.options import LogOptions
from raftkv_node.adr.volume import Volume
from raftkv_node.config.node_config import NodeConfig
from raftkv_node.raft.core import InitialState
from raftkv_node.raft.raft import Raft
from raftkv_node.raft.types import Config
from raftkv_node.server.consensus.replica import Replica
from raftkv_node.server.consensus.timestamps import unix_milliseconds
from raftkv_node.server.consensus.writes import WriteLimits
from raftkv_node.server.metrics.counters import Metrics
from raftkv_node.server.peers.admission import Admission
from raftkv_node.server.peers.links import Peers, PeerTls, Transport
from raftkv_node.server.peers.resolver import Resolver
from raftkv_node.server.runtime.descriptors import WAIT_SECONDS, WaitingFiles
from raftkv_node.server.runtime.log import Logger
from raftkv_node.server.runtime.memory_limit import MemoryBudget
from raftkv_node.server.runtime.workers import Workers
from raftkv_node.server.space.meter import volumes_of
from raftkv_node.store.store import Store


class MemberEnvironment:
    """Provides the production dependencies of a `Member`. The simulation passes a subclass."""

    def __init__(self) -> None:
        self.clock: Callable[[], float] = monotonic
        """Returns the monotonic time in seconds."""
        self.unix_milliseconds: Callable[[], int] = unix_milliseconds
        self.random: random.Random = random.SystemRandom()
        self.files = Files()
        """The file operations with which snapshots are installed."""

    def open_log(self, options: LogOptions) -> tuple[Log, Recovered]:
        """Opens and recovers the log. Once it is open, the log waits for a file descriptor if none is available."""
        files = WaitingFiles()
        # `initial_state` reads the unapplied entries itself, so recovery does not have to keep any in memory.
        opened = Log.open(replace(options, files=files, recovered_entries_bytes=0))
        files.wait_seconds = WAIT_SECONDS
        return opened

    def volumes(self, config: NodeConfig) -> list[Volume]:
        """Returns the volumes whose space the member manages: the backend's first, and the log's last."""
        return volumes_of(config)

    def loading_store(self, log: Log) -> AbstractContextManager[None]:
        """Returns the context in which a restarting member loads its store. `log` is open and unused meanwhile."""
        return nullcontext()

    def open_store(self, directory: Path, **options: Any) -> Store:
        """Opens the backend, or a received snapshot, with the options of `Store.open`."""
        return Store.open(directory, **options)

    def create_raft(self, config: Config, initial: InitialState) -> Raft:
        """Creates the Raft core."""
        return Raft(config, initial)

    def create_peers(
        self,
        transport: Transport,
        admission: Admission,
        resolver: Resolver,
        tls: PeerTls,
        metrics: Metrics,
        logger: Logger,
        challenge_seconds: float,
    ) -> Peers:
        """Creates the connections to the other members."""
        return Peers(
            transport,
            admission,
            resolver=resolver,
            tls=tls,
            metrics=metrics,
            logger=logger,
            challenge_seconds=challenge_seconds,
        )

    def create_replica(
        self, raft: Raft, log: Log, peers: Peers, workers: Workers, metrics: Metrics, flush: Callable[[], None]
    ) -> Replica:
        """Creates the driver that writes the core's output to the log and sends its messages."""
        return Replica(raft, log, peers.send, workers, metrics, flush, self.clock)

    def write_limits(self, config: NodeConfig) -> WriteLimits:
        """Returns the limits on batching and on queued writes."""
        waiting_bytes = MemoryBudget.for_limit(config.memory_limit).waiting_write_bytes
        return WriteLimits(max_batch_bytes=config.max_batch_bytes, max_waiting_bytes=waiting_bytes)
