"""A simulated member: the production Raft core, a log, a store, and the turn that connects them.

The turn is that of `docs/internals/raft.md`. A member persists within the turn (log buffer mode) or, with `slow_disk`,
has one flush in progress at a time while turns continue (disk mode). At every point where a real process can die,
`reach(point)` lets the world kill it.
"""

from __future__ import annotations

import random
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Protocol

from raftkv_node.raft.errors import ProposalError
from raftkv_node.raft.messages import Message, MessageType
from raftkv_node.raft.raft import Raft
from raftkv_node.raft.reads import ReadFailure
from raftkv_node.raft.ready import FetchRequest, Ready, RejectedProposal
from raftkv_node.raft.types import Config, HardState

from tests.faults.simulation.storage import LogStore, StateStore


class CrashError(BaseException):
    """The simulated process dies here. (No code of the process may catch it.)"""


@dataclass(frozen=True)
class Timing:
    """Settings that all members share."""

    election_ticks: int = 10
    heartbeat_ticks: int = 2
    max_append_bytes: int = 120
    max_inflight_messages: int = 4


class Environment(Protocol):
    """The interface that a member requires of the simulation."""

    def crash_point(self, node: SimNode, point: str) -> None:
        """A point where the process may die (raises `CrashError`)."""

    def send(self, message: Message) -> None:
        """Hand a message to the network."""

    def start_flush(self, node: SimNode) -> None:
        """Call `node.flush_done` some time later."""

    def start_fetch(self, node: SimNode, request: FetchRequest) -> None:
        """Call `node.fetch_done` some time later."""

    def observe(self, node: SimNode, ready: Ready) -> None:
        """Inspects a turn's output before it is processed."""

    def answered(self, node: SimNode, request: str) -> None:
        """A write is acknowledged to its client."""

    def rejected(self, node: SimNode, request: str) -> None:
        """A write is refused to its client: it must never be applied."""

    def read_served(self, node: SimNode, context: bytes, index: int) -> None:
        """A linearizable read is answered from the state of `index`."""

    def read_failed(self, node: SimNode, context: bytes) -> None:
        """A linearizable read is refused."""


@dataclass
class SimNode:
    """One member."""

    id: int
    world: Environment
    log: LogStore
    store: StateStore
    rng: random.Random
    timing: Timing
    raft_class: Callable[..., Raft] = Raft
    slow_disk: bool = False
    apply_before_durable: bool = False
    raft: Raft = field(init=False)
    up: bool = False
    incarnation: int = 0
    waiting: list[Ready] = field(default_factory=list)
    flushing: list[Ready] = field(default_factory=list)
    unwritten: HardState | None = None
    own_requests: set[str] = field(default_factory=set)
    reads: list[tuple[int, bytes]] = field(default_factory=list)
    batch: list[str] = field(default_factory=list)
    forwarded: deque[Message] = field(default_factory=lambda: deque(maxlen=4))
    """The latest forwarded proposals, including those whose outcome is known. Repeating any of them must be safe."""

    # -- life ------------------------------------------------------------------------------------------------

    def start(self) -> None:
        """Opens the log and the store, and joins the cluster."""
        self.incarnation += 1
        initial = self.log.recover(self.store.applied, self.rng)
        config = Config(
            id=self.id,
            random=self.rng.randint,
            election_ticks=self.timing.election_ticks,
            heartbeat_ticks=self.timing.heartbeat_ticks,
            max_append_bytes=self.timing.max_append_bytes,
            max_inflight_messages=self.timing.max_inflight_messages,
            max_uncommitted_bytes=5000,
            max_apply_bytes=200,
            apply_before_durable=self.apply_before_durable,
        )
        self.raft = self.raft_class(config, initial)
        self.up = True

    def crash(self) -> None:
        """Kills the process. Data that is not durable may be lost."""
        self.up = False
        self.waiting, self.flushing, self.unwritten = [], [], None
        self.own_requests, self.reads, self.batch = set(), [], []
        self.forwarded.clear()
        self.log.crash(self.rng)
        self.store.crash()

    # -- requests --------------------------------------------------------------------------------------------

    def put(self, request: str) -> None:
        """Queues a client's write. The writes of one turn form one entry."""
        self.batch.append(request)

    def propose_batch(self) -> None:
        """Proposes the pending requests, or forwards them."""
        batch, self.batch = self.batch, []
        if not batch:
            return
        data = "|".join(batch).encode()
        self.own_requests.update(batch)
        try:
            if self.raft.is_leader:
                self.raft.propose(data)
            elif message := self.raft.forward(data, data):
                self.forwarded.append(message)
        except ProposalError:
            self.refuse(data)

    def connections_closed(self, peer: int) -> None:
        """Handles the loss of all connections to a peer. New ones are available at once."""
        if peer == self.raft.leader_id:
            self.raft.leader_disconnected()
            for message in self.forwarded:
                self.raft.repeat_forward(message)
        self.turn()

    def refuse(self, context: bytes) -> None:
        for request in context.decode().split("|"):
            self.own_requests.discard(request)
            self.world.rejected(self, request)

    # -- the turn --------------------------------------------------------------------------------------------

    def turn(self) -> None:
        """Processes all pending work."""
        self.propose_batch()
        while self.raft.has_ready():
            ready = self.raft.ready()
            self.world.observe(self, ready)
            self.world.crash_point(self, "before messages")
            self.send(ready.messages)
            self.persist(ready)
            self.apply(ready)
            self.answer(ready)

    def send(self, messages: object) -> None:
        for message in messages:  # type: ignore[attr-defined]
            self.world.send(message)
            self.world.crash_point(self, f"after {MessageType(message.type).name}")

    def persist(self, ready: Ready) -> None:
        """Write and, with a ring, fence at once; otherwise the flush covers it later."""
        self.world.crash_point(self, "before write")
        self.log.write(self.hard_state_before_entries(ready), ready.entries)
        self.world.crash_point(self, "after write")
        if self.slow_disk:
            if ready.must_sync or ready.messages_after_persist:
                self.waiting.append(ready)
                self.begin_flush()
            return
        if ready.must_sync:
            self.log.fence()
            self.world.crash_point(self, "after fence")
        self.complete([ready])

    def hard_state_before_entries(self, ready: Ready) -> HardState | None:
        """The hard state to write before the entries, any of which may be lost. The rest waits for the next batch."""
        state = self.unwritten = ready.hard_state or self.unwritten
        if state is None:
            return None
        commit = ready.commit_in_front(state.commit, self.raft.applied_index)
        if commit == state.commit:
            self.unwritten = None
        return HardState(state.term, state.vote, commit)

    def begin_flush(self) -> None:
        """Start a flush for all that waits, unless one is under way."""
        if self.waiting and not self.flushing:
            self.flushing, self.waiting = self.waiting, []
            self.world.start_flush(self)

    def flush_done(self) -> None:
        """Completes a flush. It also covers later writes in this model, but only the earlier ones count as durable."""
        self.log.fence()
        self.world.crash_point(self, "after flush")
        done, self.flushing = self.flushing, []
        self.complete(done)
        self.begin_flush()
        self.turn()

    def complete(self, readys: list[Ready]) -> None:
        """Reports `Ready` values as durable, and then sends the messages that waited for them."""
        self.raft.persisted(readys[-1].number)
        for ready in readys:
            self.send(ready.messages_after_persist)

    def apply(self, ready: Ready) -> None:
        if not ready.committed_entries:
            return
        self.store.apply(ready.committed_entries)
        self.raft.applied(ready.committed_entries[-1].index)
        self.world.crash_point(self, "after apply")
        for entry in ready.committed_entries:
            for request in entry.data.decode().split("|") if entry.data and not entry.type else ():
                if request in self.own_requests:
                    self.own_requests.discard(request)
                    self.world.answered(self, request)

    def commit_store(self) -> None:
        """Make the applied state durable, as far as the log is (D14)."""
        if self.store.applied <= self.raft.durable_index:
            self.world.crash_point(self, "before backend commit")
            self.store.commit()
            self.world.crash_point(self, "after backend commit")

    def answer(self, ready: Ready) -> None:
        """Serve reads whose index is applied; pass on refusals; start fetches."""
        self.reads.extend((index, context) for index, context in ready.read_states)
        served = [read for read in self.reads if read[0] <= self.store.applied]
        self.reads = [read for read in self.reads if read[0] > self.store.applied]
        for _, context in served:
            self.world.read_served(self, context, self.store.applied)
        self.fail(ready.read_failures)
        self.reject(ready.rejected_proposals)
        for request in ready.fetch_requests:
            self.world.start_fetch(self, request)

    def fail(self, failures: object) -> None:
        failure: ReadFailure
        for failure in failures:  # type: ignore[attr-defined]
            self.world.read_failed(self, failure.context)

    def reject(self, rejections: object) -> None:
        rejection: RejectedProposal
        for rejection in rejections:  # type: ignore[attr-defined]
            self.refuse(rejection.context)

    def fetch_done(self, request: FetchRequest) -> None:
        """Old entries were read from the log (or nothing was)."""
        term, entries = self.log.read(request.first, request.max_bytes)
        if entries:
            self.raft.provide_entries(request.peer, request.first, term, entries)
        else:
            self.raft.fetch_failed(request.peer)
        self.turn()
