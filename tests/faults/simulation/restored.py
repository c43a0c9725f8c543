"""Members that were restored separately from one backup, and must agree on their first revision.

Each data directory is built by the production restore, and each host's clock is off by up to five minutes. The faults
of a `MemberWorld` apply from the start. In addition, a leader that proposes the first revision often crashes or is cut
off, so that several leaders propose different revisions. These rules apply beside the usual ones:

| rule | requirement |
| --- | --- |
| `STATE_MACHINE_SAFETY` | Only the first committed proposal changes the revision, and does so on every member |
| `FIRST_REVISION_FROM_CLOCK` | That revision is above the backup's by `MIN_GAP`, and follows from a member's clock |
| `CLOSED_BEFORE_FIRST_REVISION` | A member accepts no client before it has applied that revision |
"""

from __future__ import annotations

import random
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

from google.protobuf.message import Message
from raftkv_node.adr import records
from raftkv_node.adr.files import Files
from raftkv_node.backup import restore
from raftkv_node.pb import rpc_pb2
from raftkv_node.raft.configuration import Configuration
from raftkv_node.raft.ready import Ready
from raftkv_node.raft.types import EntryType
from raftkv_node.releases import FEATURE_LEVEL
from raftkv_node.server.datadir.identity import Identity
from raftkv_node.server.runtime.conditions import Condition
from raftkv_node.store import commands
from raftkv_node.store.encoding import record_id
from raftkv_node.util.revisions import MIN_GAP, min_revision_after, revision_from

from tests.faults.simulation.clients import KEYS
from tests.faults.simulation.cluster import MemberWorld, everything
from tests.faults.simulation.member import CLUSTER, MemberNode, SimulatedWorld
from tests.faults.simulation.member_checks import MemberChecks
from tests.faults.simulation.setup import Setup
from tests.support.backup.records import Content
from tests.support.histories.records import History, Operation, Outcome
from tests.support.revisions import NOW
from tests.support.store.model import State

MAX_SKEW_SECONDS = 300
INTERRUPTED_SHARE = 0.7
"""The share of the proposals of a first revision whose leader is interrupted."""
BACKUP_PUTS = [rpc_pb2.PutRequest(key=key, value=b"from the backup") for key in KEYS[:4]]
BACKUP_REVISION = 1 + len(BACKUP_PUTS)
MIN_REVISION = min_revision_after(BACKUP_REVISION)


class StatesFrom:
    """The model's states from one revision on, indexed by revision."""

    def __init__(self, revision: int, state: State) -> None:
        self._first, self._states = revision, [state]
        self.append = self._states.append

    def __len__(self) -> int:
        return self._first + len(self._states)

    def __getitem__(self, revision: int) -> State:
        assert revision < 0 or revision >= self._first, f"revision {revision} was skipped"
        return self._states[revision if revision < 0 else revision - self._first]


class RestoredChecks(MemberChecks):
    """Starts the model with the backup's state, at the entry that a restore assigns to it."""

    def __init__(self, world: RestoredWorld) -> None:
        super().__init__()
        self._world = world
        self.first_revision = 0
        """The revision on which the cluster has agreed, or 0 before that."""
        self.backup_responses: list[Any] = [self.model.apply(request) for request in BACKUP_PUTS]
        self.backup_state = self.model.history[-1]
        self.chains[restore.INDEX] = restore.TERM
        self.committed.append(restore.TERM)
        self.committed_in.append(restore.TERM)
        self.data.append(b"")
        self.expected.append([])
        self.revisions.append((self.model.revision, self.model.compacted))

    def _model(self, kind: int, payload: bytes) -> Any:
        if kind == commands.RAISE_REVISION:
            self._raise_revision(commands.RAISE_REVISION_PAYLOAD.unpack(payload)[1])
        return None if kind in (commands.RAISE_REVISION, commands.TIME) else super()._model(kind, payload)

    def _raise_revision(self, revision: int) -> None:
        if self.first_revision:
            self.count("later proposals of a first revision committed")
            return
        earliest = revision_from(MIN_REVISION, NOW - MAX_SKEW_SECONDS)
        latest = revision_from(MIN_REVISION, NOW + self._world.seconds() + MAX_SKEW_SECONDS)
        is_valid = BACKUP_REVISION + MIN_GAP <= earliest <= revision <= latest
        self.require("FIRST_REVISION_FROM_CLOCK", is_valid, f"{revision} is not between {earliest} and {latest}")
        self.count("first revisions agreed")
        self.first_revision = self.model.compacted = revision
        self.model.history = StatesFrom(revision, self.backup_state)  # type: ignore[assignment]

    def state(self, node: MemberNode) -> None:
        store = node.member.store
        if store.applied_index:
            super().state(node)
        else:  # An added member is empty until it receives the backup's state in a snapshot.
            self.require("STATE_MACHINE_SAFETY", store.revision == 1, f"{node.id} has data without an entry")

    def contents(self, who: str, found: rpc_pb2.RangeResponse, revision: int, key: bytes, end: bytes) -> None:
        if revision > BACKUP_REVISION:
            super().contents(who, found, revision, key, end)
            return
        # The member has not applied the first revision yet. Only the simulation reads its whole store.
        is_backup = found.header.revision == revision and list(found.kvs) == list(self.backup_state.values())
        self.require("STATE_MACHINE_SAFETY", is_backup, f"{who} does not have the backup's state")


class RestoredNode(MemberNode):
    """A member with a wall clock. An initial member starts from the backup, and an added one from an empty disk."""

    def __init__(
        self, member_id: int, world: SimulatedWorld, folder: Path, founding: Configuration, rng: random.Random
    ) -> None:
        super().__init__(member_id, world, folder, founding, rng)
        self._skew_seconds = rng.uniform(-MAX_SKEW_SECONDS, MAX_SKEW_SECONDS)
        if founding.ids:
            self._restore(founding.encode())

    def unix_milliseconds(self) -> int:
        return int(1000 * (NOW + self.now_seconds() + self._skew_seconds))

    def _restore(self, founding: bytes) -> None:
        """Runs the production restore without faults. It keeps the simulation's IDs instead of deriving its own."""
        state = self.world.checks.backup_state
        stored = [(record_id(kv.mod_revision), kv.SerializeToString()) for kv in state.values()]
        ids: dict[str, Any] = {"number": self.id, "member_id": self.id, "cluster_id": CLUSTER}
        identity = Identity(self.rng.randbytes(16), name=self._config.name, operated=True, founding=founding, **ids)
        self.world.starting, self.files = self, Files()  # type: ignore[assignment]
        restore._create_data_dir(Content(stored, BACKUP_REVISION, -1), self._config.data_dir, 0, lambda _: identity)
        self.place.disk = self.place.as_synced()
        for record in (
            records.snapshot(restore.TERM, restore.INDEX),
            records.hard_state(restore.TERM, 0, restore.INDEX),
            records.configuration(restore.TERM, restore.INDEX, founding),
        ):
            self.log.durable = self.log.durable.after(record)


class RestoredWorld(MemberWorld):
    """A run whose initial members were restored separately."""

    checks: RestoredChecks

    def __init__(self, seed: int, setup: Setup, **options: Any) -> None:
        super().__init__(seed, setup, node_class=RestoredNode, **options)
        self.checks = RestoredChecks(self)
        self.floor = BACKUP_REVISION
        self._proposals = 0
        for request, response in zip(BACKUP_PUTS, self.checks.backup_responses, strict=True):
            self._record_before_run(request, response)
        compacted = rpc_pb2.CompactionResponse(header=rpc_pb2.ResponseHeader(revision=BACKUP_REVISION))
        self._record_before_run(rpc_pb2.CompactionRequest(revision=BACKUP_REVISION), compacted)
        # This watcher has seen writes of the old cluster that the backup lacks.
        self.watchers[0].next_revision = BACKUP_REVISION + 3

    def _record_before_run(self, request: Message, response: Message) -> None:
        self.history.operations.append(Operation("old", request, self.moment(), self.moment(), Outcome.OK, response))

    def desired_settings(self, **changed: Any) -> bytes:
        return super().desired_settings(feature_level=FEATURE_LEVEL, min_revision=MIN_REVISION, **changed)

    # -- clients -------------------------------------------------------------------------------------------------------

    def call(self, node: Any, requests: list[tuple[int, Any]], client: str = "test") -> None:
        if self._admits_clients(node):
            super().call(node, requests, client)

    def watch(self, node: Any) -> None:
        if self._admits_clients(node):
            super().watch(node)

    def _admits_clients(self, node: Any) -> bool:
        """Checks the condition for which a real node holds calls back, before they reach the simulated services."""
        if not node.up:
            return False
        member = self.member(node).member
        if Condition.NOT_OPENED in member.conditions:
            self.checks.count("calls held before the first revision")
            return False
        revision = member.store.revision
        is_raised = 0 < self.checks.first_revision <= revision
        self.checks.require("CLOSED_BEFORE_FIRST_REVISION", is_raised, f"{node.id} accepts a client at {revision}")
        return True

    def final_history(self) -> History:
        """Removes the skipped revisions from the history, because the checker requires consecutive ones."""
        for operation in self.history.operations:
            for message in (operation.request, operation.response):
                self._renumber(message)
        for watch in self.history.watches:
            watch.complete_to = self._consecutive(watch.complete_to)
            for message in (watch.request, *(response for _, response in watch.responses)):
                self._renumber(message)
        return self.history

    def _renumber(self, message: Any) -> None:
        for field, value in message.ListFields() if message is not None else ():
            if field.message_type is not None:
                for part in value if isinstance(value, Sequence) else (value,):
                    self._renumber(part)
            elif field.name.endswith("revision"):
                setattr(message, field.name, self._consecutive(value))

    def _consecutive(self, revision: int) -> int:
        """Maps the first revision to the backup's, and each skipped revision to one that is compacted."""
        skipped = self.checks.first_revision - BACKUP_REVISION
        if revision >= self.checks.first_revision:
            return revision - skipped
        return revision if revision <= BACKUP_REVISION else BACKUP_REVISION - 1

    # -- faults --------------------------------------------------------------------------------------------------------

    def observe(self, node: Any, ready: Ready) -> None:
        super().observe(node, ready)
        batches = (
            commands.decode_batch(one.data) for one in ready.entries if one.type == EntryType.NORMAL and one.data
        )
        if self.faulty and node.raft.is_leader and any(commands.RAISE_REVISION in one.kinds for one in batches):
            self._proposals += 1
            rng = random.Random(f"{self.seed} proposal {self._proposals}")
            if rng.random() < INTERRUPTED_SHARE and self.happens(f"proposal {self._proposals}"):
                interrupt = rng.choice((self._crash_leader, self._crash_all, self._cut_off, self._deafen))
                self.at(rng.randint(0, 8), interrupt, node)
                self.checks.count("proposals of a first revision interrupted")

    def _crash_leader(self, node: Any) -> None:
        if self.faulty and node.up:
            self.crash(node)

    def _crash_all(self, _node: Any) -> None:
        if self.faulty:
            self.note("the power of all machines is cut")
            self.cut_power(self.nodes)

    def _cut_off(self, node: Any) -> None:
        if self.faulty:
            self.note(f"{node.id} is cut off")
            self.groups = [{node.id}, set(self.nodes) - {node.id}]

    def _deafen(self, node: Any) -> None:
        """Lets the proposal reach the other members, but not their acknowledgements the leader."""
        if self.faulty:
            self.note(f"{node.id} receives nothing")
            self.cuts = {(other, node.id) for other in self.nodes if other != node.id}


def restores(rng: random.Random) -> Setup:
    """Short runs with all faults, because the agreement is the cluster's first step."""
    return replace(everything(rng), members=rng.choice((1, 3, 3, 3, 5)), duration=1500, flush=rng.choice((25, 100)))
