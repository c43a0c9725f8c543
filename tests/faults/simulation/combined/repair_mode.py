"""Runs the production `OfflineRepair` for a member whose database cannot be loaded.

This replaces the event loop and the links of `RepairMode`. The member counts as down. It sends requests to all members,
but answers only those that are in repair mode too.
"""

from __future__ import annotations

import io
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import replace
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any
from unittest.mock import patch

from raftkv_node.config.node_config import NodeConfig
from raftkv_node.pb.peer_pb2 import RecordsRequest, RecordsResponse
from raftkv_node.server.datadir.damage import DamageMarker
from raftkv_node.server.datadir.dispute import StoredDispute
from raftkv_node.server.datadir.identity import Identity
from raftkv_node.server.integrity import report
from raftkv_node.server.integrity.damage.records import RecordExchange
from raftkv_node.server.integrity.divergence.dispute_exchange import DisputeExchange
from raftkv_node.server.integrity.steps import DISPUTE, RECORDS, Runner, Steps
from raftkv_node.server.member.storage import log_options, resolve_snapshot_install
from raftkv_node.server.peers.forwarded import PeerCall
from raftkv_node.server.peers.frames import ForwardedResponse
from raftkv_node.server.peers.pending_requests import PendingRequests
from raftkv_node.server.repair_mode import offline_repair
from raftkv_node.server.runtime.log import Logger
from raftkv_node.store.backend.database import Backend
from raftkv_node.store.store import Store

from tests.faults.simulation.combined.calls import SECOND
from tests.faults.simulation.combined.damage import REPAIR_MODE
from tests.faults.simulation.node import CrashError

if TYPE_CHECKING:
    from tests.faults.simulation.combined.node import CombinedNode
    from tests.faults.simulation.combined.world import CombinedWorld


@contextmanager
def simulated_repairs(world: CombinedWorld) -> Iterator[None]:
    """Gives repairs the world's clock and disks, and replays the log without a thread."""

    def open_backend(*arguments: Any, **options: Any) -> Backend:
        backend = Backend(*arguments, **options)
        world.starting.close_at_crash(backend.env.close, lambda: backend.close(commit=False))
        return backend

    def open_for_replay(_config: NodeConfig, directory: Any) -> Store:
        world.starting.committed_index = 0  # The snapshot may be older than the member's last commit (D23).
        return Store.open(directory, buffer_limit_bytes=1 << 40, start_thread=False)

    clock = SimpleNamespace(time=world.seconds)
    with (
        patch.object(report, "time", clock),
        patch.multiple(offline_repair, time=clock, Backend=open_backend, open_for_replay=open_for_replay),
    ):
        yield


class SimulatedRepair:
    """One process in repair mode. It also stands in for the process's peers and workers."""

    def __init__(self, node: CombinedNode, config: NodeConfig, identity: Identity, marker: DamageMarker | None) -> None:
        self._node, self._world = node, node.world
        self._log, recovered = node.open_log(replace(log_options(config, identity), committed_index=lambda: 0))
        resolve_snapshot_install(node.files, config.data_dir, recovered)
        self.responses: list[ForwardedResponse] = []
        self.done: deque[Callable[[], None]] = deque()
        stand_in: Any = self
        self._requests = PendingRequests(stand_in)
        self._runner = Runner(stand_in, self._requests, stand_in)
        dispute = StoredDispute(config.data_dir, identity.member_id)
        logger = Logger("error", stream=io.StringIO())
        self._disputes = DisputeExchange(dispute, self._runner, logger, lambda: sorted(self.connected), tuple, tuple)
        self._exchange = RecordExchange(self._runner, lambda: sorted(self.connected), dispute, is_offline=True)
        repair = offline_repair.OfflineRepair(
            config,
            identity.cluster_id,
            (self._log, recovered),
            runner=self._runner,
            exchange=self._exchange,
            report=report.Report(config.data_dir, logger),
            may_have_source=lambda: True,
        )
        self._later(1, self._tick)
        self._later(2, self._runner.start, self._run(repair, marker, dispute))

    def _run(
        self, repair: offline_repair.OfflineRepair, marker: DamageMarker | None, dispute: StoredDispute
    ) -> Steps[None]:
        if marker is not None:
            yield from repair.run(marker)
            self._world.coverage.ran(REPAIR_MODE)
        if (yield from repair.replace_rejected(dispute)):
            yield from self._disputes.await_stored()
            self._world.coverage.ran("rejected data")
        raise CrashError

    def _later(self, delay: int, action: Callable[..., None], *arguments: Any) -> None:
        def turn() -> None:
            self._world.starting = self._node
            action(*arguments)
            self._requests.deliver_responses()
            while self.done:
                self.done.popleft()()

        self._world.at(delay, lambda: self._node.repair is self and self._world.guard(self._node, turn))

    def _tick(self) -> None:
        self._later(SECOND // 10, self._tick)
        if self._node.log.pending:
            self._node.make_durable(self._log)
        self._requests.tick(self._world.seconds())
        self._runner.tick(self._world.seconds())

    def submit(self, job: Callable[[], None]) -> None:
        self._later(1, job)

    @property
    def connected(self) -> frozenset[int]:
        world, own = self._world, self._node.id
        alive = (other for other, node in world.nodes.items() if other != own and (node.up or node.repair))
        return frozenset(other for other in alive if world.connected(own, other) and world.connected(other, own))

    def forward(self, to: int, request_id: int, method: int, message: bytes, _user: str) -> bool:
        link: Any = self
        call = PeerCall(link, request_id, method, link)
        peer, delay = self._world.nodes[to], self._world.delay(self._node.id, to)
        if peer.up:
            self._world.later(peer, delay, delay, peer.serve_repair, call, self._node.id, message)
        elif peer.repair and method == DISPUTE:
            peer.repair._later(delay, peer.repair._disputes.serve, call, message)
        elif peer.repair and method == RECORDS:
            steps = peer.repair._exchange.serve(
                call, RecordsRequest.FromString(message), peer.data_file, RecordsResponse()
            )
            peer.repair._later(delay, peer.repair._runner.start, steps)
        return True

    def respond(self, _connection: Any, request_id: int, status: int, message: bytes) -> None:
        self._later(1, lambda: self.responses.append(ForwardedResponse(request_id, status, message)))
