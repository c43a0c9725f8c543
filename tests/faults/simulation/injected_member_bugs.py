"""The bugs of `injected_bugs`, and some more, injected into the production member."""

from __future__ import annotations

import dataclasses
import random
import shutil
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any

from raftkv_node.adr.log import Log
from raftkv_node.adr.open_state import Recovered
from raftkv_node.adr.options import LogOptions
from raftkv_node.adr.records import HardState
from raftkv_node.adr.segments import Segments
from raftkv_node.raft.messages import Message
from raftkv_node.raft.raft import Raft
from raftkv_node.raft.ready import Ready, Snapshot
from raftkv_node.server.consensus.replica import Replica
from raftkv_node.server.member.member import Member
from raftkv_node.server.member.storage import LogRetention
from raftkv_node.server.snapshots import receiver as receiving_module
from raftkv_node.server.snapshots import sender as sending_module
from raftkv_node.store.backend import install
from raftkv_node.store.backend.snapshot import SnapshotSink

from tests.faults.simulation.cluster import MemberWorld, absences, everything, storms
from tests.faults.simulation.disk import SimFiles
from tests.faults.simulation.fakes import SimStore
from tests.faults.simulation.injected_bugs import (
    AnyVoterConfirmsItsRead,
    ChangeWithoutOwnTermCommit,
    OwnCountBeforeDurable,
    PriorTermCommit,
    RenumberedForward,
    ResentForward,
    ReusedReadContext,
    TwoChangesInFlight,
    VoteWithoutLogCheck,
)
from tests.faults.simulation.member import MemberNode
from tests.faults.simulation.setup import Setup, changes, churn, freezes, resets, stranded_pairs
from tests.support.adr.harness import last_lsn


class AcknowledgeBeforeFence(Replica):
    """Votes and acknowledgements are sent before their state is durable."""

    def _persist(self, ready: Ready) -> bool:
        self._send(ready.messages_after_persist)
        ready.messages_after_persist = ()
        return super()._persist(ready)


class DurableWhenWritten(Replica):
    """In disk mode, appended records count as durable before they are flushed."""

    def _after(self, ready: Ready, lsn: int = 0) -> None:
        self._durable(ready.number, ready.messages_after_persist)


class LostHardState(MemberNode):
    """Recovery gives the entries, but not the vote, and no term beyond that of the last entry."""

    def open_log(self, options: LogOptions) -> tuple[Log, Recovered]:
        log, found = super().open_log(options)
        return log, dataclasses.replace(found, hard_state=HardState(found.last_term, 0, found.hard_state.commit))


class DurableIndexNeverLowered(SimStore):
    """D14: the backend's durable index is not lowered when the log's tail is dropped."""

    def set_durable_index(self, index: int) -> None:
        super().set_durable_index(max(self.backend.queue.durable_index, index))


class CommitsBeyondDurableIndex(SimStore):
    """D14: the backend commits without checking the log's durable position."""

    def set_durable_index(self, index: int) -> None:
        super().set_durable_index(1 << 62)


class ForgetsCompactions(SimStore):
    """The state machine depends on how often it was restarted."""

    def _recover(self, max_index_bytes: int | None) -> None:
        super()._recover(max_index_bytes)
        self.mvcc.compact_revision = -1


_READ_WHOLE: Callable[..., Any] = Segments._read_segment


def read_to_the_last_byte(self: Segments, path: Path, start: int, end: int, index: Any) -> Any:
    """Segments are read past their recovered end."""
    return _READ_WHOLE(self, path, start, max(end, last_lsn(path, start)), index)


def keep_the_file(self: Segments, segment: Any) -> None:
    """Records after the drained LSN are synced in place, together with the rest of the file."""
    fd = self._files.open(segment.path)
    self._files.fsync(fd)
    self._files.close(fd)


class AcknowledgeBeforeMark(Replica):
    """A snapshot is acknowledged before the log has its mark."""

    def _persist(self, ready: Ready) -> bool:
        if ready.snapshot is not None:
            self._send(ready.messages_after_persist)
            ready.messages_after_persist = ()
        return super()._persist(ready)


class InstallsOverANewerLog(Raft):
    """A snapshot is installed regardless of the log's contents."""

    def _handle_snapshot(self, message: Message) -> None:
        self._snapshot_messages.append(message)

    def restore(self, snapshot: Snapshot) -> bool:
        self._log.committed = min(self._log.committed, snapshot.index - 1)
        return super().restore(snapshot)

    def _has_committed(self, index: int, term: int) -> bool:
        return False


def releases_up_to_applied_index(self: LogRetention, _budget: object = None) -> None:
    """D14: the log is released up to the applied index, even if the backend has not committed it."""
    self._log.release(self._store.applied_index + 1)


def steps_before_admission(self: Member, messages: Sequence[Message]) -> None:
    """M5: messages reach the core before any peer has stored this generation."""
    self.replica.step(messages)


def not_made_durable(files: Any, data_dir: Path) -> Path:
    """The snapshot is used without being made durable under its final name."""
    return data_dir / install.PARTIAL


def install_partial_directory(files: Any, data_dir: Path) -> None:
    shutil.rmtree(data_dir / install.BACKEND)
    (data_dir / install.PARTIAL).rename(data_dir / install.BACKEND)


_FINISH: Callable[..., Any] = SnapshotSink.finish


def omit_removed_members(self: SnapshotSink) -> Snapshot:
    """Snapshots omit the set of removed members."""
    assert self.head is not None
    snapshot = self.head.snapshot
    configuration = dataclasses.replace(snapshot.configuration, removed=frozenset())
    self.head = self.head._replace(
        snapshot=snapshot._replace(configuration=configuration), configuration=configuration.encode()
    )
    found: Snapshot = _FINISH(self)
    return found


SINGLE_CHUNK_SNAPSHOTS = {
    sending_module: {"CHUNK_BYTES": 1 << 16, "WINDOW_BYTES": 1 << 18},
    receiving_module: {"CHUNK_BYTES": 1 << 16, "QUEUE_BYTES": 1 << 18},
}
"""Not a bug. A snapshot fits in one message, so that duplicates arrive after it is installed."""

MARK_BEFORE_SNAPSHOT = {install: {"complete": not_made_durable, "swap": install_partial_directory}}
"""The log's mark is written before the snapshot is durable under its name."""


STALE_RECORDS = {
    SimFiles: {"truncate": lambda self, fd, size_bytes: None},
    Segments: {"_read_segment": read_to_the_last_byte, "_replace": keep_the_file},
}
"""Records after a dropped tail are not truncated, and are read again."""


def on_disk(rng: random.Random) -> Setup:
    """Heavy faults on slow disks, so that many writes are in flight at a power cut."""
    return replace(storms(rng), slow_disks=True, flush=100, clients=12)


def partitions(rng: random.Random) -> Setup:
    """Slow disks and network partitions, so that leaders append entries that never reach a quorum."""
    faults = replace(everything(rng).faults, lose=0.05, partition=0.8, crash=0.0, blackout=0.0)
    return replace(everything(rng), slow_disks=True, flush=100, faults=replace(faults, fault_every=80), clients=12)


def absences_with_changes(rng: random.Random) -> Setup:
    """Members are away while others are removed."""
    setup = absences(rng)
    return replace(setup, faults=replace(setup.faults, change=0.8, fault_every=60))


def figure_8(rng: random.Random) -> Setup:
    return replace(churn(rng), duration=3000)


@dataclass(frozen=True)
class InjectedBug:
    """A bug, its location, and the rules that may detect it."""

    name: str
    found_by: frozenset[str]
    shape: Callable[[random.Random], Setup] = everything
    classes: Mapping[str, Any] = field(default_factory=dict)
    world_class: type[MemberWorld] = MemberWorld
    first_seed: int = 0
    """The seed at which the search starts. A seed that has found the bug before shortens the search."""

    def world(self, seed: int) -> MemberWorld:
        return self.world_class(seed, self.shape(random.Random(seed)), **self.classes)


def bug(name: str, *found_by: str, shape: Callable[[random.Random], Setup] = everything, **classes: Any) -> InjectedBug:
    return InjectedBug(name, frozenset(found_by), shape, classes)


def core(name: str, raft_class: type[Raft], *found_by: str, shape: Callable[[random.Random], Setup]) -> InjectedBug:
    return bug(name, *found_by, shape=shape, raft_class=raft_class)


BUGS = [
    core("own count before durable", OwnCountBeforeDurable, "COMMITTED_ON_QUORUM", shape=on_disk),
    core("prior-term commit", PriorTermCommit, "COMMIT_OWN_TERM", shape=figure_8),
    core("vote without the log check", VoteWithoutLogCheck, "LEADER_COMPLETENESS", shape=figure_8),
    bug(
        "acknowledgement before the fence",
        "D4_ACK_DURABLE",
        "D4_VOTE_DURABLE",
        replica_class=AcknowledgeBeforeFence,
    ),
    bug(
        "durable when written",
        "D4_ACK_DURABLE",
        "D4_VOTE_DURABLE",
        "COMMITTED_ON_QUORUM",
        shape=on_disk,
        replica_class=DurableWhenWritten,
    ),
    bug("stale records behind a dropped tail", "NO_VOTE_TWICE", "ACKNOWLEDGED_IMPLIES_DURABLE", "RECOVERED_IS_PREFIX",
        "FAILED", shape=on_disk, injected=STALE_RECORDS),
    bug("lost HardState", "VOTE_ONCE", "TERM_MONOTONIC", "ELECTION_SAFETY", "D4_VOTE_DURABLE", "FAILED",
        shape=figure_8, node_class=LostHardState),
    core("change without an own-term commit", ChangeWithoutOwnTermCommit, "OWN_TERM_BEFORE_CHANGE", shape=changes),
    core("two changes in flight", TwoChangesInFlight, "ONE_CHANGE_IN_FLIGHT", shape=changes),
    core("reused read context", ReusedReadContext, "LINEARIZABLE", shape=freezes),
    core("read confirmed by a minority", AnyVoterConfirmsItsRead, "LINEARIZABLE", shape=stranded_pairs),
    core("doubled forwarded proposal", ResentForward, "M16_APPLIED_ONCE", "M16_REJECTED", shape=everything),
    core("doubled forwarded proposal after a reset", ResentForward, "M16_APPLIED_ONCE", shape=resets),
    core("renumbered forwarded proposal", RenumberedForward, "M16_APPLIED_ONCE", shape=resets),
    bug(
        "durable index never back",
        "D14_COMMIT_BEHIND_LOG",
        shape=partitions,
        store_class=DurableIndexNeverLowered,
    ),
    bug("backend ahead of the log", "D14_COMMIT_BEHIND_LOG", shape=on_disk, store_class=CommitsBeyondDurableIndex),
    bug("mark before the snapshot", "FAILED", shape=absences, injected=MARK_BEFORE_SNAPSHOT),
    bug("acknowledgement before the mark", "D4_ACK_DURABLE", shape=absences, replica_class=AcknowledgeBeforeMark),
    bug(
        "removed set lost in the snapshot",
        "REMOVED_NEVER_RETURNS",
        "M4_REMOVED_SET",
        shape=absences_with_changes,
        injected={SnapshotSink: {"finish": omit_removed_members}},
    ),
    bug(
        "an acknowledgement before it takes part",
        "M5_TAKES_PART",
        shape=storms,
        injected={Member: {"step": steps_before_admission}},
    ),
    bug(
        "release past the synced commit",
        "D14_SEGMENTS_KEPT",
        "D15_NO_GAP",
        "FAILED",
        "LIVENESS",
        "INDEXES_IN_ORDER",
        shape=absences,
        injected={LogRetention: {"release": releases_up_to_applied_index}},
    ),
    bug(
        "install over a newer log",
        "M15_LOST_LOG",
        "COMMIT_MONOTONIC",
        "STATE_MACHINE_SAFETY",
        "FAILED",
        shape=absences,
        raft_class=InstallsOverANewerLog,
        injected=SINGLE_CHUNK_SNAPSHOTS,
    ),
    bug("compaction forgotten at a restart", "STATE_MACHINE_SAFETY", shape=storms, store_class=ForgetsCompactions),
]  # fmt: skip
