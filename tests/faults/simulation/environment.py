"""The dependencies of a simulated member: its clock, randomness, log, store, Raft core and peers."""

from __future__ import annotations

import dataclasses
from collections.abc import Callable
from pathlib import Path
from typing import TYPE_CHECKING, Any, cast

from raftkv_node import compiled
from raftkv_node.adr.log import Log
from raftkv_node.adr.open_state import Recovered
from raftkv_node.adr.options import LogOptions
from raftkv_node.adr.volume import Volume
from raftkv_node.config.node_config import NodeConfig
from raftkv_node.raft.core import InitialState
from raftkv_node.raft.raft import Raft
from raftkv_node.raft.ready import Ready
from raftkv_node.raft.types import Config
from raftkv_node.server.consensus.replica import Replica
from raftkv_node.server.consensus.writes import WriteLimits
from raftkv_node.server.member.environment import MemberEnvironment
from raftkv_node.store.store import Store

from tests.faults.simulation.fakes import SimPeers

if TYPE_CHECKING:
    from tests.faults.simulation.member import MemberNode

MAX_APPEND_BYTES = 1500


class Observed:
    """A compiled core, none of whose methods can be replaced, with another `ready`."""

    def __init__(self, raft: Raft, ready: Callable[[], Ready]) -> None:
        object.__setattr__(self, "_raft", raft)
        object.__setattr__(self, "ready", ready)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._raft, name)

    def __setattr__(self, name: str, value: Any) -> None:
        """Forwards assignments to the core. Otherwise, compiled and interpreted cores would produce different runs."""
        setattr(self._raft, name, value)


class SimEnvironment(MemberEnvironment):
    """Connects one run of a member's process to the simulated world."""

    def __init__(self, node: MemberNode, write_limits: WriteLimits) -> None:
        self._node = node
        self._write_limits = write_limits
        self.clock = node.world.clock
        self.unix_milliseconds = node.unix_milliseconds
        self.random = node.rng
        self.files = node.files
        self.simulated_volumes: list[Volume] = []

    def open_log(self, options: LogOptions) -> tuple[Log, Recovered]:
        return self._node.open_log(options)

    def volumes(self, config: NodeConfig) -> list[Volume]:
        return self.simulated_volumes

    def open_store(self, directory: Path, **options: Any) -> Store:
        return self._node.open_store(directory, **options)

    def create_raft(self, config: Config, initial: InitialState) -> Raft:
        """Creates a core with small limits, and passes each of its `Ready` values to the world's checks."""
        node, world = self._node, self._node.world
        timing = world.setup.timing
        small = dataclasses.replace(
            config,
            heartbeat_ticks=timing.heartbeat_ticks,
            election_ticks=timing.election_ticks,
            max_append_bytes=min(MAX_APPEND_BYTES, 12 * timing.max_append_bytes),
            max_inflight_messages=timing.max_inflight_messages,
            max_apply_bytes=1000,
        )
        raft = world.raft_class(small, initial)
        ready = raft.ready

        def observed_ready() -> Ready:
            taken = ready()
            world.observe(node, taken)
            world.crash_point(node, "before messages")
            return taken

        if compiled("raftkv_node.raft.core"):
            return cast(Raft, Observed(raft, observed_ready))
        raft.ready = observed_ready  # type: ignore[method-assign]
        return raft

    def create_peers(self, *_: Any) -> Any:
        return SimPeers(self._node)

    def create_replica(self, raft: Raft, log: Log, peers: Any, *rest: Any) -> Replica:
        workers, metrics, flush = rest
        return self._node.world.replica_class(raft, log, peers.send, workers, metrics, flush, self.clock)

    def write_limits(self, config: NodeConfig) -> WriteLimits:
        return self._write_limits
