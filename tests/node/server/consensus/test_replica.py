"""`Replica`, which connects the Raft core to the log, with a small log buffer."""

from __future__ import annotations

import errno
import random
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest
from raftkv_node.adr.level import Level
from raftkv_node.adr.log import Log
from raftkv_node.adr.options import Identity, LogOptions
from raftkv_node.adr.records import entry
from raftkv_node.adr.ring_log import RingLog
from raftkv_node.raft.configuration import initial_configuration
from raftkv_node.raft.core import InitialState
from raftkv_node.raft.messages import EntryBlock, Message, MessageType
from raftkv_node.raft.raft import Raft
from raftkv_node.raft.ready import FetchRequest, Snapshot
from raftkv_node.raft.types import Config, Entry, HardState
from raftkv_node.server.consensus.replica import FOLLOWER_WINDOW_BYTES, EntriesUnavailable, Replica
from raftkv_node.server.metrics.counters import Metrics

from tests.support.polling import wait_until

RING_BYTES = 8192 + (16 << 10)


def disk_log(directory: Path, member: int) -> Log:
    """Opens a log in disk mode. The temporary directory may be a tmpfs, as on Debian 13."""
    identity = Identity(1, member, member, bytes(16))
    return Log.open(LogOptions(data_dir=directory, identity=identity, minimum_durability=Level.PROCESS))[0]


def follower(folder: Path) -> tuple[Replica, RingLog, list[Message]]:
    """Returns member 2 of three, with a log buffer that only the test drains."""
    (folder / "data").mkdir()
    (folder / "pmem").mkdir()
    log, _ = Log.open(
        LogOptions(
            data_dir=folder / "data",
            identity=Identity(1, 2, 2, bytes(16)),
            adr_path=folder / "pmem",
            adr_size_bytes=RING_BYTES,
            adr_size_limits_bytes=(1 << 10, 1 << 20),
            drain_interval_seconds=3600.0,
            minimum_durability=Level.PROCESS,
        )
    )
    assert isinstance(log, RingLog)
    log._stop_thread()
    log._closing = False
    members = initial_configuration((1, 2, 3))
    raft = Raft(Config(2, random.Random(1).randint), InitialState(HardState(), 0, 0, members, 0, (), 0))
    sent: list[Message] = []
    workers: Any = None
    return Replica(raft, log, sent.extend, workers, Metrics()), log, sent


def append(first: int, count: int) -> Message:
    entries = [Entry(1, index, 0, b"v" * 1000) for index in range(first, first + count)]
    return Message(MessageType.APPEND, 1, 2, 1, first - 1, 1 if first > 1 else 0, entries=EntryBlock(entries))


def test_a_follower_acknowledges_appends_that_overflow_its_log_buffer_only_once_all_are_durable(tmp_path: Path) -> None:
    replica, log, sent = follower(tmp_path)
    try:
        for first in range(1, 41, 4):
            replica.step([append(first, 4)])
        for _ in range(10):
            replica.advance()
            if replica.raft.durable_index == 40:
                break
            assert not [one for one in sent if one.type == MessageType.APPEND_RESPONSE], "not all is durable"
            log.drain()
        assert replica.raft.durable_index == log.last_index == 40
        assert sent[-1].type == MessageType.APPEND_RESPONSE and sent[-1].index == 40
    finally:
        log.close(clean=False)


@pytest.mark.parametrize("survive", [1, 2])
def test_a_follower_that_crashes_while_overwriting_conflicting_entries_does_not_recover_them_as_committed(
    tmp_path: Path, survive: int
) -> None:
    """Regression, found by the simulation: the hard state was written before the entries that it committed.

    After a crash between the two, entries of an older term at those indexes were applied as committed.
    """
    replica, log, _ = follower(tmp_path)
    replica.step([append(1, 4)])
    replica.advance()
    whole = log.append

    def cut_off(batch: Any) -> int:
        whole(batch[:survive])
        raise KeyboardInterrupt

    log.append = cut_off  # type: ignore[method-assign]
    newer = [Entry(2, index, 0, b"newer") for index in (3, 4)]
    with pytest.raises(KeyboardInterrupt):
        replica.step([Message(MessageType.APPEND, 3, 2, 2, 2, 1, commit=4, entries=EntryBlock(newer))])
        replica.advance()
    log.close(clean=False)
    log, found = Log.open(log._options)
    log.close(clean=False)
    assert found.hard_state.term == 2
    committed = [one for one in found.entries if one.index <= found.hard_state.commit]
    assert [one.term for one in committed] == ([1, 1] if survive == 1 else [1, 1, 2])[: len(committed)]
    assert len(committed) >= 2


def test_the_commit_index_is_persisted_with_the_next_log_append(tmp_path: Path) -> None:
    replica, log, _ = follower(tmp_path)
    try:
        replica.step([Message(MessageType.APPEND, 1, 2, 1, 0, 0, commit=2, entries=append(1, 2).entries)])
        replica.advance()
        assert (replica.raft.commit_index, log._index.hard_state[2]) == (2, 0)
        replica.step([append(3, 1)])
        replica.advance()
        assert log._index.hard_state[2] == 2
    finally:
        log.close(clean=False)


def test_the_leader_sends_entries_before_it_appends_them_to_its_own_log(tmp_path: Path) -> None:
    """The followers write in parallel with the leader, which lowers the latency of a single put."""
    replica, log, sent = follower(tmp_path)
    there: list[tuple[int, int]] = []
    replica._flush = lambda: there.append((sent[-1].entries.items[-1].index, log.last_index))
    try:
        raft = replica.raft
        raft.campaign()
        replica.advance()
        replica.step([Message(MessageType.PRE_VOTE_RESPONSE, 1, 2, 1)])
        replica.advance()
        replica.step([Message(MessageType.VOTE_RESPONSE, 1, 2, raft.term)])
        replica.advance()
        assert raft.is_leader
        replica.step([Message(MessageType.APPEND_RESPONSE, one, 2, raft.term, 1) for one in (1, 3)])
        replica.advance()
        there.clear()
        index = raft.propose(b"put").index
        replica.advance()
        assert there == [(index, index - 1)] and log.last_index == index
    finally:
        log.close(clean=False)


def test_an_entry_is_read_from_disk_even_if_the_preceding_entry_exceeds_the_read_size_limit(tmp_path: Path) -> None:
    """Regression: two consecutive large entries kept a lagging member from catching up.

    The preceding entry, which is read only for its term, used up the byte limit of the fetch.
    """
    log = disk_log(tmp_path, 1)
    try:
        lsn = log.append([entry(1, index, 0, bytes(200_000)) for index in range(1, 5)])
        wait_until("flush", lambda: log.durable_lsn >= lsn)
        members = initial_configuration((1, 2, 3))
        raft = Raft(Config(1, random.Random(1).randint), InitialState(HardState(), 0, 0, members, 0, (), 0))
        workers: Any = None
        replica = Replica(raft, log, lambda _: None, workers, Metrics())
        for first in range(1, 5):
            found = replica._read(FetchRequest(2, first, 1000))
            assert found.previous_term == (1 if first > 1 else 0)
            assert [one.index for one in found.entries] == [first]
        with pytest.raises(EntriesUnavailable, match="entry 5"):
            replica._read(FetchRequest(2, 5, 1000))
    finally:
        log.close(clean=False)


def test_a_follower_limits_the_applied_entries_that_it_keeps_in_memory(tmp_path: Path) -> None:
    log = disk_log(tmp_path, 2)
    try:
        entries = [Entry(1, index, 0, bytes(256 << 10)) for index in range(1, 33)]
        state = InitialState(HardState(1, 0, 32), 0, 0, initial_configuration((1, 2, 3)), 0, entries, 0)
        raft = Raft(Config(2, random.Random(1).randint), state)
        workers: Any = None
        replica = Replica(raft, log, lambda _: None, workers, Metrics())
        for _ in entries:
            replica.advance()
            replica.applied(replica.committed[-1][0].index)
        assert FOLLOWER_WINDOW_BYTES / 4 < raft.window_bytes <= FOLLOWER_WINDOW_BYTES
    finally:
        log.close(clean=False)


def test_a_leader_keeps_entries_in_memory_until_all_members_have_them(tmp_path: Path) -> None:
    log = disk_log(tmp_path, 2)
    state = InitialState(HardState(), 0, 0, initial_configuration((1, 2, 3)), 0, (), 0)
    raft = Raft(Config(2, random.Random(1).randint), state)
    workers: Any = None
    replica = Replica(raft, log, lambda _: None, workers, Metrics())

    def receive(kind: MessageType, sender: int, index: int = 0) -> None:
        replica.advance()
        wait_until("flush", lambda: not log.pressure())
        replica.advance()
        replica.step([Message(kind, sender, 2, 1, index)])
        replica.advance()

    try:
        raft.campaign()
        receive(MessageType.PRE_VOTE_RESPONSE, 1)
        receive(MessageType.VOTE_RESPONSE, 1)
        index = raft.propose(bytes(FOLLOWER_WINDOW_BYTES)).index
        receive(MessageType.APPEND_RESPONSE, 1, index)
        replica.applied(index)
        for match in (index - 1, index):
            receive(MessageType.APPEND_RESPONSE, 3, match)
            replica.drop_replicated()
            assert raft.window_base_index == match
    finally:
        log.close(clean=False)


def test_a_member_with_a_full_log_buffer_still_responds_to_heartbeats(tmp_path: Path) -> None:
    replica, log, sent = follower(tmp_path)
    try:
        replica.step([append(index, 1) for index in range(1, 41)])
        replica.advance()
        replica.step([Message(MessageType.HEARTBEAT, 1, 2, 1)])
        replica.advance()
        assert [message.type for message in sent[-1:]] == [MessageType.HEARTBEAT_RESPONSE]
    finally:
        log.close(clean=False)


def test_a_stalled_member_queues_only_its_latest_heartbeat_response(tmp_path: Path) -> None:
    replica, log, sent = follower(tmp_path)
    try:
        replica.step([append(1, 1)])
        replica.advance()
        replica.raft.storage_stalled = True
        replica.step([Message(MessageType.HEARTBEAT, 1, 2, 1, sequence=number) for number in range(100)])
        replica.advance()
        assert [(message.sequence, message.reason) for message in sent[1:]] == [(99, 1)]
    finally:
        log.close(clean=False)


@pytest.mark.parametrize(("code", "raised"), [(errno.EMFILE, EntriesUnavailable), (errno.EIO, OSError)])
def test_a_failed_log_read_is_retryable_only_if_file_descriptors_ran_out(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, code: int, raised: type[Exception]
) -> None:
    replica, log, _ = follower(tmp_path)
    monkeypatch.setattr(log, "read_entries", Mock(side_effect=OSError(code, "injected")))
    try:
        with pytest.raises(raised, match="injected"):
            replica._read(FetchRequest(3, 1, 1000))
    finally:
        log.close(clean=False)


@pytest.mark.parametrize(("snapshot_index", "commit_index"), [(1, 2), (3, 3)])
def test_a_follower_keeps_its_log_if_the_log_already_covers_a_received_snapshot(
    tmp_path: Path, snapshot_index: int, commit_index: int
) -> None:
    replica, log, _ = follower(tmp_path)
    try:
        replica.step([Message(MessageType.APPEND, 1, 2, 1, 0, 0, commit=2, entries=append(1, 4).entries)])
        replica.advance()
        raft = replica.raft
        assert not raft.restore(
            Snapshot(index=snapshot_index, term=1, configuration=raft.configuration, configuration_index=0)
        )
        assert (raft.commit_index, raft.last_index) == (commit_index, 4)
    finally:
        log.close(clean=False)
