"""Fakes for a simulated member's peer links, engine, workers, store and snapshot sink."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable, Mapping, Sequence
from concurrent.futures import Executor, Future
from typing import TYPE_CHECKING, Any

from raftkv_node.raft.messages import Message, MessageType
from raftkv_node.raft.ready import Snapshot
from raftkv_node.store.apply.state_machine import ApplyResult
from raftkv_node.store.backend.snapshot import SnapshotSink
from raftkv_node.store.commands import Batch
from raftkv_node.store.store import Store

if TYPE_CHECKING:
    from tests.faults.simulation.member import MemberNode


STALL_PROBABILITY = 0.05
"""The probability that a client stalls, per stream message."""
OVER_QUEUE_LIMIT = 1 << 30


class SimPeers:
    """Peer links that send messages as bytes through the simulated network.

    Handshakes also travel as messages, and are repeated after either side restarts. They consist of the hello, its
    response, and both sides' records of the members' disks. As on a real connection, Raft messages follow the handshake
    and are accepted only from admitted peers.
    """

    def __init__(self, node: MemberNode) -> None:
        self._node = node
        self.requests: list[Any] = []
        self.responses: list[Any] = []
        self.dropped: set[int] = set()
        self.rerouted: set[int] = set()
        self.urls: dict[int, str] = {}
        """Empty, because the simulated network has no connections to dial."""
        self.accepted_peers: set[int] = set()
        """Peers whose handshake this incarnation of the member has accepted."""

    @property
    def connected(self) -> frozenset[int]:
        return self._node.world.linked(self._node.id) & self.accepted_peers

    def send(self, messages: Sequence[Message]) -> None:
        node = self._node
        for message in messages:
            if message.to not in self.accepted_peers:
                continue
            node.world.checks.promised(node, message)
            node.world.send(message)
            node.world.crash_point(node, f"after {MessageType(message.type).name}")

    def forward(self, to: int, request_id: int, method: int, message: bytes, user: str = "") -> bool:
        """Ask another member on a client's behalf."""
        node = self._node
        if to not in self.connected:
            return False
        node.world.post(node.id, to, "peer_request", node.id, node.incarnation, request_id, method, message, user)
        return True

    def respond(self, connection: tuple[int, int], request_id: int, status: int, message: bytes) -> None:
        """Sends a response. A connection is identified by the requesting member and its incarnation."""
        member, life = connection
        self._node.world.post(self._node.id, member, "peer_response", life, request_id, status, message)

    def is_gone(self, member: int) -> bool:
        """A redial fails if the peer's process has exited."""
        return member not in self.connected and not self._node.world.nodes[member].up

    def link_ids(self) -> dict[int, int]:
        return {}

    def set_members(self, urls: Mapping[int, str]) -> None: ...
    def refuse_removed(self, removed: Any) -> None: ...

    def disconnect(self, members: Iterable[int]) -> None:
        """Ignores these peers until they repeat the handshake."""
        self.accepted_peers.difference_update(members)

    def tick(self, now: float) -> None:
        """Sends a handshake to each peer that is not connected."""
        member = self._node.member
        for other in sorted(member.configuration.ids - {self._node.id} - self.accepted_peers):
            self._node.world.post(
                self._node.id, other, "check_handshake", self._node.id, member.admission.hello(other).encode(), True
            )

    def send_generations(self, to: int, openings: bytes) -> None:
        self._node.world.post(self._node.id, to, "handle_generations", self._node.id, openings)


class SimEngine:
    """The part of the engine that sends responses."""

    def __init__(self, node: MemberNode) -> None:
        self._node = node

    def reply(self, call_ids: Sequence[int], messages: Sequence[bytes]) -> None:
        for call_id, message in zip(call_ids, messages, strict=True):
            self._node.world.replied(self._node, call_id, message)
        self._node.world.crash_point(self._node, "after replies")

    def stream_send(self, messages: Sequence[tuple[int, bytes]]) -> list[int]:
        for call_id, message in messages:
            self._node.world.watched(call_id, message)
        self._node.world.crash_point(self._node, "after events")
        return [self._queued(call_id) for call_id, _ in messages]

    def _queued(self, call_id: int) -> int:
        """Occasionally stalls a client, so that its stream receives nothing for a while."""
        node = self._node
        if node.rng.random() >= STALL_PROBABILITY:
            return 0
        node.world.later(node, 1, 100, node.drained, call_id)
        return OVER_QUEUE_LIMIT

    def connection_runs(self, call_ids: Sequence[int]) -> list[tuple[int, int]]:
        """All calls share one connection."""
        return [(1, len(call_ids))]

    def answers_queued_bytes(self) -> int:
        return 0

    def streams_queued_bytes(self) -> int:
        return 0

    def stream_close(self, call_id: int, code: int, message: str) -> None:
        self._node.world.stream_ended(call_id)

    def wake(self) -> None:
        """The simulation schedules a turn after each flush of the log."""

    def flush(self) -> None:
        """Has no effect, because simulated messages are sent immediately."""

    def reply_errors(self, errors: Sequence[tuple[int, int, str]]) -> None:
        for call_id, code, text in errors:
            self._node.world.failed(self._node, call_id, code, text)


class SimWorkers:
    """Jobs of a node, done some time later."""

    def __init__(self, node: MemberNode) -> None:
        self._node = node
        self.done: deque[Callable[[], None]] = deque()
        """Callbacks that jobs have queued for the event loop."""

    def submit(self, job: Callable[[], None]) -> None:
        self._node.world.later(self._node, 1, 10, self._node.work, job)


class SimStore(Store):
    """The production store. Each applied entry is immediately compared with the model."""

    node: MemberNode

    def apply(self, index: int, term: int, batch: Batch, *arguments: Any, **options: Any) -> ApplyResult:
        self._entry = index, term, batch
        return self._checked(super().apply(index, term, batch, *arguments, **options))

    def resume(self) -> ApplyResult:
        return self._checked(super().resume())

    def _checked(self, result: ApplyResult) -> ApplyResult:
        if not self.paused:
            self.node.world.checks.was_applied(self.node, *self._entry, result)
        self.node.world.crash_point(self.node, "in a paused entry" if self.paused else "after apply")
        return result

    def replace(self, other: Store) -> Any:
        old = super().replace(other)
        self.node.world.checks.installed(self.node)
        self.node.world.crash_point(self.node, "before swap")
        return old


class InlineExecutor(Executor):
    """Runs each job at once. A thread would race with `tracemalloc.start` and `stop`, which are not thread-safe."""

    def submit(self, job: Callable[..., Any], /, *arguments: Any, **options: Any) -> Future[Any]:
        done: Future[Any] = Future()
        done.set_result(job(*arguments, **options))
        return done


class SimSink(SnapshotSink):
    """The production sink; the process may die before and after each of its transactions."""

    crash_point: Callable[[str], None]

    def _write(self) -> None:
        self.crash_point("in snapshot chunk")
        super()._write()
        self.crash_point("in snapshot chunk")

    def finish(self) -> Snapshot:
        snapshot = super().finish()
        self.crash_point("after snapshot sync")
        return snapshot


class StoreView:
    """The store interface that the simulation uses."""

    def __init__(self, node: MemberNode) -> None:
        self._node = node

    @property
    def applied(self) -> int:
        return self._node.member.store.applied_index

    def digest(self) -> int:
        return hash(self._node.hash_kv())
