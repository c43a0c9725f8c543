"""The log that a leader keeps for the receiver of a snapshot, during the transfer and until it has caught up."""

from __future__ import annotations

from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from raftkv_node.raft.progress import REPLICATE
from raftkv_node.raft.raft import MemberStatus
from raftkv_node.server.member.storage import MIN_FREE_BYTES, LogRetention
from raftkv_node.server.snapshots import reclaim
from raftkv_node.store.backend import install

from tests.support.store.driver import Driver

pytestmark = pytest.mark.interpreted("a stand-in for the member")

MIB, GIB = 1 << 20, 1 << 30
RECEIVER = 2
SNAPSHOT_INDEX = 1000
RETAINED_ENTRIES = 256


class Leader:
    """The parts of a leader that `LogRetention` uses. Each log entry has 1 MiB, and a tick takes 100 ms."""

    installing = renaming = False
    index_bytes = 0

    def __init__(self, database_bytes: int) -> None:
        self.db_size_in_use_bytes = database_bytes
        self.first_index, self.committed_index = 1, SNAPSHOT_INDEX
        self.free = 100 * GIB
        self.sending = {RECEIVER: SNAPSHOT_INDEX}
        self.members: dict[int, MemberStatus] = {}
        self.raft = SimpleNamespace(status=lambda: self, entries_released=lambda _: None)
        config: Any = SimpleNamespace(
            log_retention_entries=50_000,
            log_retention_bytes=RETAINED_ENTRIES * MIB,
            heartbeat_interval=100,
            election_ticks=10,
            adr_drain_dir=None,
            data_dir=Path("data"),
        )
        part: Any = self
        self.retention = LogRetention(config, part, part, part, part, part, part)

    def tail_index(self, max_bytes: int) -> int:
        return max(self.first_index, self.committed_index + 1 - max_bytes // MIB)

    def release(self, below: int) -> None:
        self.first_index = max(self.first_index, below)

    def free_bytes(self, path: Path) -> int:
        return self.free

    def snapshot_indexes(self) -> dict[int, int]:
        return self.sending

    @property
    def applied_index(self) -> int:
        return self.committed_index

    def write(self, entries: int) -> None:
        self.committed_index += entries
        self.retention.release()

    def acknowledged(self, match: int, silent_ticks: int = 0) -> None:
        """Ends the transfer, and records the receiver's position in the log."""
        behind = self.committed_index - match
        self.sending = {}
        self.members = {
            RECEIVER: MemberStatus(match, match + 1, REPLICATE, 0, 0, silent_ticks, behind, None if behind else 0)
        }

    @property
    def kept_entries(self) -> int:
        return self.committed_index + 1 - self.first_index


def test_the_log_is_retained_until_the_receiver_of_a_30_gib_snapshot_catches_up() -> None:
    leader = Leader(30 * GIB)
    for _ in range(600):  # Seconds to write and to index the snapshot at 100 MiB/s, while clients write 20 MiB/s.
        leader.write(20)
    match = SNAPSHOT_INDEX
    while match < leader.committed_index:
        leader.acknowledged(match)
        leader.write(20)
        assert leader.first_index == match + 1 or leader.kept_entries == RETAINED_ENTRIES
        assert leader.first_index <= match + 1
        match = min(match + 40, leader.committed_index)
    leader.acknowledged(match)
    leader.write(0)
    leader.write(1000)
    assert leader.kept_entries == RETAINED_ENTRIES


@pytest.mark.parametrize(
    ("database_bytes", "free_bytes", "kept_entries"),
    [
        pytest.param(100 * MIB, 100 * GIB, 2 * RETAINED_ENTRIES, id="small database"),
        pytest.param(30 * GIB, 100 * GIB, 15 * 1024, id="large database"),
        pytest.param(30 * GIB, MIN_FREE_BYTES - 1, 2 * RETAINED_ENTRIES, id="nearly full disk"),
    ],
)
def test_the_log_retained_for_a_snapshot_receiver_is_bounded(
    database_bytes: int, free_bytes: int, kept_entries: int
) -> None:
    leader = Leader(database_bytes)
    leader.free = free_bytes
    leader.write(100_000)
    assert leader.kept_entries == kept_entries


def test_the_leader_retains_the_usual_number_of_log_entries_at_the_start_of_a_snapshot_transfer() -> None:
    leader = Leader(30 * GIB)
    leader.write(1)
    assert leader.kept_entries == RETAINED_ENTRIES


@pytest.mark.parametrize("cause", ["silent", "failed transfer", "removed, or leadership lost"])
def test_no_extra_log_is_retained_after_a_failed_transfer_or_for_an_unresponsive_or_removed_member(cause: str) -> None:
    leader = Leader(30 * GIB)
    leader.write(5000)
    leader.acknowledged(0 if cause == "failed transfer" else SNAPSHOT_INDEX, 301 if cause == "silent" else 0)
    if cause.startswith("removed"):
        leader.members = {}
    leader.write(1)
    assert leader.kept_entries == RETAINED_ENTRIES


def test_d34_the_log_is_retained_for_longer_while_a_receiver_may_be_loading_a_large_index() -> None:
    leader = Leader(30 * GIB)
    leader.index_bytes = GIB
    leader.write(5000)
    for silent_seconds, first_index in ((200, SNAPSHOT_INDEX + 1), (300, SNAPSHOT_INDEX + 5001 - RETAINED_ENTRIES)):
        leader.acknowledged(SNAPSHOT_INDEX, 10 * silent_seconds)
        leader.write(0)
        assert leader.first_index == first_index


def test_d14_startup_reclaims_no_log_entries_without_a_backend_or_during_a_snapshot_installation(
    tmp_path: Path,
) -> None:
    assert reclaim.committed_index(tmp_path) == 0
    driver = Driver(tmp_path / install.BACKEND)
    driver.put(b"k")
    driver.store.set_durable_index(1)
    driver.store.close()
    assert reclaim.committed_index(tmp_path) == 1
    for name in (install.PARTIAL, install.COMPLETE):
        (tmp_path / name).mkdir()
    assert reclaim.committed_index(tmp_path) == 0
    assert {path.name for path in tmp_path.iterdir()} == {install.BACKEND, install.COMPLETE}
