"""A simulated member that runs the production `Member` with all its components.

Raft, the log, recovery, the store, the applier, the write and read queues and the KV service are production code.
`environment.py` and `patches.py` replace the clock, randomness, threads (their loop bodies become events), the peer
connections, the engine and the disk. Limits are small enough for a run to reach them.
"""

from __future__ import annotations

import contextlib
import dataclasses
import io
import random
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any, Protocol

from raftkv_node._engine import RingFull
from raftkv_node.adr.disk_log import DiskLog
from raftkv_node.adr.local_disk_log import LocalDiskLog
from raftkv_node.adr.log import Log
from raftkv_node.adr.open_state import Recovered
from raftkv_node.adr.options import LogOptions
from raftkv_node.adr.records import MARK, MARK_SNAPSHOT, Record
from raftkv_node.adr.ring_log import DrainedLog
from raftkv_node.config.loading import parse_arguments
from raftkv_node.config.node_config import NodeConfig
from raftkv_node.pb import rpc_pb2
from raftkv_node.raft.configuration import Configuration
from raftkv_node.raft.messages import Message
from raftkv_node.raft.raft import Raft
from raftkv_node.raft.ready import Ready
from raftkv_node.server.consensus.replica import EntriesUnavailable, Replica
from raftkv_node.server.consensus.writes import WriteLimits
from raftkv_node.server.datadir import identity as identities
from raftkv_node.server.datadir.identity import Identity
from raftkv_node.server.fairness.batch import Calls
from raftkv_node.server.fairness.clients import Clients
from raftkv_node.server.fairness.queues import Queues
from raftkv_node.server.member.member import Member
from raftkv_node.server.metrics.counters import Metrics
from raftkv_node.server.peers.hello import Hello
from raftkv_node.server.runtime.log import Logger
from raftkv_node.server.runtime.responses import Responses
from raftkv_node.server.services.frontend import Frontend
from raftkv_node.store.backend.snapshot import SnapshotSink
from raftkv_node.store.store import Store

from tests.faults.simulation.disk import MemberDirectory, SimFiles
from tests.faults.simulation.environment import SimEnvironment
from tests.faults.simulation.fakes import SimEngine, SimPeers, SimSink, SimStore, SimWorkers, StoreView
from tests.faults.simulation.log_model import DurableLogModel
from tests.faults.simulation.node import CrashError
from tests.support.adr.harness import Machine

if TYPE_CHECKING:
    from tests.faults.simulation.patches import Clock

CLUSTER = 7
RING_BYTES = 8192 + (16 << 10)
LOCAL_DISK_BYTES = 8192 + (64 << 10)
SMALL_LIMITS = WriteLimits(max_batch_requests=10, max_batch_bytes=RING_BYTES // 10)
ZERO_AHEAD_BYTES = 1 << 10
"""Much less than a segment, so that it runs out all the time."""


class SimulatedWorld(Protocol):
    """The interface that a member requires of the simulation."""

    setup: Any
    checks: Any
    nodes: Any
    raft_class: Callable[..., Raft]
    replica_class: type[Replica]
    store_class: type[SimStore]
    starting: MemberNode
    clock: Clock
    injected: Mapping[Any, Mapping[str, Any]]
    """Production code to be replaced by a bug: class or module, name, bug."""

    def seconds(self) -> float:
        """The present time."""

    def crash_point(self, node: Any, point: str) -> None:
        """A point where the process may die."""

    def send(self, message: Message) -> None:
        """Hand a message to the network."""

    def linked(self, member: int) -> frozenset[int]:
        """Members that a member has a working link to."""

    def post(self, sender: int, to: int, what: str, *arguments: Any) -> None:
        """Call an action of another node, as a message would: late, or never."""

    def later(self, node: Any, low: int, high: int, action: Callable[..., None], *arguments: Any) -> None:
        """Schedules an action, which runs only if the process is still alive."""

    def observe(self, node: Any, ready: Ready) -> None:
        """Inspects the core's output before it is processed."""

    def replied(self, node: Any, call_id: int, message: bytes) -> None:
        """A call is answered."""

    def failed(self, node: Any, call_id: int, code: int, text: str) -> None:
        """A call is answered with an error."""

    def watched(self, number: int, message: bytes) -> None:
        """Handles a watch response."""

    def stream_ended(self, number: int) -> None:
        """A stream of watches is over."""

    def drop_calls_of(self, node: Any) -> None:
        """Drops the pending calls of a process that has exited."""


class MemberNode:
    """One member, across restarts. It has the same interface as `SimNode`."""

    def __init__(
        self, member_id: int, world: SimulatedWorld, folder: Path, founding: Configuration, rng: random.Random
    ) -> None:
        self.id = member_id
        self.world = world
        self.rng = rng
        self.log = DurableLogModel()
        self.place = MemberDirectory(folder, self._crash_point, rng)
        self.machine = Machine()
        self.member: Member
        self.store = StoreView(self)
        self.up = False
        self.incarnation = 0
        self.loses_power = False
        self.committed_index = 0
        self._initial_configuration = founding
        self._open: list[Any] = []
        self._flush_due = False
        self._disk_mode = world.setup.slow_disks
        self._config = self.configure()

    def configure(self) -> NodeConfig:
        """Returns the member's settings."""
        world, folder = self.world, self.place.folder
        arguments = [
            *("--name", f"n{self.id}", "--data-dir", str(folder / "data")),
            *("--heartbeat-interval", "100", "--election-timeout", "1000"),
            *("--log-retention-entries", str(world.setup.retention_entries)),
            *world.setup.wait_flags,
            *(() if self._disk_mode else ("--adr-path", str(folder / "pmem"))),
            *(("--adr-medium=local-disk", "--adr-survives-power-loss") if world.setup.local_disks else ()),
        ]
        return parse_arguments(arguments, {})

    def _identity(self) -> Identity:
        """The identity on the disk; an empty disk is formatted, and issued the member's ids."""
        found = identities.load_or_format(self._config.data_dir, self.id, self._config.name)
        if found.issued:
            return found
        issued = found.issue(dataclasses.replace(found, cluster_id=CLUSTER, member_id=self.id, operated=True))
        identities.save(self._config.data_dir, issued)
        return issued

    def make_files(self) -> SimFiles:
        """Returns the file operations for the next generation of the log."""
        return SimFiles(self.place)

    def now_seconds(self) -> float:
        """The time that the member's own clock shows."""
        return self.world.seconds()

    def unix_milliseconds(self) -> int:
        """A stopped wall clock, because timestamp entries would change the runs that the recorded seeds reproduce."""
        return 0

    @property
    def raft(self) -> Raft:
        return self.member.raft

    def _crash_point(self, point: str) -> None:
        self.world.crash_point(self, point)

    # -- life ----------------------------------------------------------------------------------------------------------

    def start(self) -> None:
        """Opens the log and the store and joins the cluster, as a real member does at startup."""
        self.incarnation += 1
        self._flush_due = False
        self._promotions = 0
        self.world.starting = self
        self.files = self.make_files()
        self.create_member()
        self._watch_snapshots()
        self.world.checks.opened(self)
        self.up = True

    def create_member(self) -> None:
        """Creates `member` and the components around it."""
        engine: Any = SimEngine(self)
        answers = Responses(engine)
        self.workers = SimWorkers(self)
        workers: Any = self.workers
        metrics = Metrics()
        self.member = Member(
            self._config,
            self._identity(),
            self._initial_configuration,
            transport=engine,
            answers=answers,
            workers=workers,
            metrics=metrics,
            logger=Logger("error", stream=io.StringIO()),
            environment=SimEnvironment(self, SMALL_LIMITS),
        )
        self.answers = answers
        self.frontend = Frontend(self.member, engine, Queues(Clients(engine, metrics, {}, ())), answers, workers)

    def log_buffer_bytes(self, options: LogOptions) -> int:
        """Returns the size of the log buffer. In disk mode it limits the data that waits for a flush."""
        if self._disk_mode:
            return 1 << 20
        return LOCAL_DISK_BYTES if options.on_local_disk else RING_BYTES

    def open_log(self, options: LogOptions) -> tuple[Log, Recovered]:
        """Opens the log with production code on the simulated disk."""
        log, found = Log.open(
            dataclasses.replace(
                options,
                files=self.files,
                environment=self.machine,
                adr_size_bytes=self.log_buffer_bytes(options),
                adr_size_limits_bytes=(1 << 10, 1 << 20),
                segment_size_bytes=self.world.setup.segment_bytes,
                zero_ahead_bytes=ZERO_AHEAD_BYTES,
            )
        )
        self._open.append(lambda: log.close(clean=False))
        self.log.recovered(found)
        if options.on_local_disk:
            self.place.durable_lsn = log.durable_lsn
        append = log.append

        def watched(batch: Sequence[Record]) -> int:
            mark = any(record[:2] == (MARK, MARK_SNAPSHOT) for record in batch)
            self._crash_point("before install mark" if mark else "before append")
            self.log.submit(batch)
            try:
                lsn = append(batch)
            except RingFull:
                self.log.pending.pop()
                self.world.checks.count("ring full")
                raise
            self.log.appended(lsn)
            self.log.fenced(log.durable_lsn)
            self._crash_point("after install mark" if mark else "after append")
            return lsn

        log.append = watched  # type: ignore[method-assign]
        return log, found

    def open_store(self, path: Path, **options: Any) -> Store:
        """Opens the store with production code, without its thread."""
        store = self.world.store_class.open(path, **{**options, "start_thread": False})
        assert isinstance(store, SimStore)
        store.node = self
        self._open.append(lambda: store.close(commit=False))
        return store

    def crash(self) -> None:
        """Kills the process or cuts the machine's power, without a clean shutdown."""
        self.up = False
        for close in self._open:
            close()
        self._open = []
        power = self.loses_power or self.rng.random() < self.world.setup.faults.power
        self.loses_power = False
        self.place.died(power)
        self.world.drop_calls_of(self)

    # -- the turn ------------------------------------------------------------------------------------------------------

    def turn(self) -> None:
        """Runs one iteration of the event loop."""
        self.frontend.scheduler.queues.turn += 1
        more = self.frontend.advance(self.now_seconds())
        self.answers.flush()
        self.frontend.watches.flush()
        self._count_promotions()
        if more or self.member.history_purge.due_at is not None:
            self.world.later(self, 1, 1, self.turn)
        self.schedule_flush()

    def schedule_flush(self) -> None:
        """Schedules a pass of the thread that makes the log durable, if records wait for it."""
        log = self.member.log
        if isinstance(log, DiskLog) and log.durable_lsn < log._lsn and not self._flush_due:
            self._flush_due = True
            self.world.later(self, 1, self.world.setup.flush, self.flush)
        elif isinstance(log, LocalDiskLog) and log.durable_lsn < log._ring.end_lsn and not self._flush_due:
            self._flush_due = True
            self.world.later(self, 1, self.world.setup.flush, self.sync)

    def _watch_snapshots(self) -> None:
        """Adds crash points and counters around the member's snapshot handling."""
        member, world = self.member, self.world
        open_sink, sent = member.storage.open_sink, member.metrics.snapshots.count

        def sink() -> SnapshotSink:
            made = open_sink()
            made.__class__ = SimSink
            made.crash_point = self._crash_point  # type: ignore[attr-defined]
            self._open.append(made.close)
            return made

        def count(counts: dict[int, int], peer: int) -> None:
            sent(counts, peer)
            if counts is member.metrics.snapshots.sent:
                world.checks.count("snapshots sent")
            elif counts is member.metrics.snapshots.send_failures:
                world.checks.count("snapshots given up")

        member.storage.open_sink = sink  # type: ignore[method-assign]
        member.metrics.snapshots.count = count  # type: ignore[method-assign]

    def _count_promotions(self) -> None:
        """Counts committed voter changes that the leader initiated itself."""
        promotions = self.member.changes.promotions
        number = sum(promotions.values())
        for _ in range(number - self._promotions):
            self.world.checks.count("automatic promotions")
        self._promotions = number

    def receive(self, message: Message) -> None:
        """Handles an incoming message."""
        if message.sender in self._peers.accepted_peers:
            self.world.starting = self  # a message can prove that this disk is outdated
            self.member.step((message,))
        self.turn()

    def check_handshake(self, sender: int, hello: bytes, first: bool) -> None:
        """Checks a peer's handshake, and responds with the stored records or the reason for rejecting it."""
        said = Hello.decode(hello)
        if not self.world.member(self.world.nodes[sender]).runs_generation(said.generation):
            return  # the connection closed when the sending process exited
        self.world.starting = self  # attributes the following writes to this disk
        reason = self.member.admission.refusal(said)
        if reason is not None:
            self.world.post(self.id, sender, "refused", self.id, reason, said.generation)
            return
        if sender not in self._peers.accepted_peers:
            self._peers.accepted_peers.add(sender)
            self._peers.rerouted.add(sender)
        if first:
            self.world.post(
                self.id, sender, "check_handshake", self.id, self.member.admission.hello(sender).encode(), False
            )
        self._peers.send_generations(sender, self.member.admission.encode_generations())

    def runs_generation(self, generation: int) -> bool:
        """Whether this member is still running with that generation of its log."""
        return self.up and self.member.log.generation == generation

    def refused(self, by: int, reason: str, generation: int) -> None:
        """Handles a peer's rejection. A rejection of an earlier incarnation is lost with its connection."""
        if self.runs_generation(generation):
            self.world.starting = self
            self.member.admission.rejected(by, reason)

    def peer_disconnected(self, other: int) -> None:
        """Forgets the handshake of a peer that has exited. The member notices nothing before `connections_closed`."""
        self._peers.accepted_peers.discard(other)

    def connections_closed(self, peer: int) -> None:
        """Reports to the member that all connections to a peer have closed."""
        self.peer_disconnected(peer)
        self._peers.rerouted.add(peer)
        self.turn()

    def handle_generations(self, by: int, openings: bytes) -> None:
        """Handles a peer's report of the generations that it has stored."""
        if by in self._peers.accepted_peers:
            self.world.starting = self
            self.member.admission.handle_generations(by, openings)
            self.turn()

    @property
    def _peers(self) -> SimPeers:
        peers: Any = self.member.peers
        assert isinstance(peers, SimPeers)
        return peers

    def watch(self, call_id: int, payload: bytes, first: bool) -> None:
        """Opens a client's watch stream, or sends a request on it."""
        if first:
            self.frontend.watches.open(call_id, False, self.now_seconds())
        self.frontend.watches.receive(call_id, payload)
        self.turn()

    def drained(self, call_id: int) -> None:
        """Resumes the stream of a stalled client."""
        self.frontend.watches.drained(call_id)
        self.turn()

    def call(self, calls: Sequence[tuple[int, int, bytes]]) -> None:
        """Handles client calls, each given as method, ID and request."""
        for method, call_id, payload in calls:
            self.frontend.kv.handle(Calls(method, [call_id], [payload], self.now_seconds()))
        self.turn()

    def work(self, job: Callable[[], None]) -> None:
        """Runs a worker's job. Missing old entries are not a failure."""
        self.world.starting = self  # it may open a snapshot
        with contextlib.suppress(EntriesUnavailable):
            job()
        while self.workers.done:
            self.workers.done.popleft()()
        self.turn()

    def tick(self) -> None:
        """Advances one heartbeat interval, and does the work of the member's background threads."""
        self.frontend.scheduler.queues.tick(self.now_seconds())
        self.frontend.tick(self.now_seconds())
        log, rng = self.member.log, self.rng
        if isinstance(log, DrainedLog) and rng.random() < max(
            self.world.setup.drain, 0.2 if log.pressure() > 0.5 else 0
        ):
            self.drain(log)
        if rng.random() < self.world.setup.backend_commit:
            self.commit_store()
        self.turn()

    def drain(self, log: DrainedLog[Any]) -> None:
        """A pass of the ring log's drain thread."""
        undrained = log.stats()["drained_lsn"]
        try:
            self._pass(log)
        except CrashError:
            if undrained != log.durable_lsn:
                self.world.checks.count("drains cut by a crash")
            raise

    def _pass(self, log: DrainedLog[Any] | DiskLog) -> None:
        """Runs a background pass. On a fault-free disk, any error is a bug."""
        error = log.background_pass()
        if error is not None:
            self.handle_disk_error(error)

    def handle_disk_error(self, error: Exception) -> None:
        """Handles a failed log operation. Disks never fail in this world, so the failure is a bug in the log."""
        raise error

    def flush(self) -> None:
        """A pass of the disk log's flush thread."""
        self._flush_due = False
        log = self.member.log
        assert isinstance(log, DiskLog)
        self._pass(log)
        self.log.fenced(log.durable_lsn)
        self._crash_point("after flush")
        self.turn()

    def sync(self) -> None:
        """A pass of the sync thread of a log buffer on a local disk."""
        self._flush_due = False
        self.sync_now()
        self._crash_point("after flush")
        self.turn()

    def sync_now(self) -> None:
        """Makes the queued batches durable on the local disk."""
        log = self.member.log
        assert isinstance(log, LocalDiskLog)
        log.sync()
        self.place.durable_lsn = log.durable_lsn
        self.log.fenced(log.durable_lsn)

    def commit_store(self) -> None:
        """The body of the store's thread."""
        store = self.member.store
        self._crash_point("before backend commit")
        store.backend.commit_now()
        self.world.checks.store_committed(self)
        self._crash_point("after backend commit")

    def hash_kv(self) -> bytes:
        """HashKV of the newest revision, without the header."""
        found = rpc_pb2.HashKVResponse.FromString(self.member.store.start_hash().run())
        found.ClearField("header")
        return found.SerializeToString(deterministic=True)
