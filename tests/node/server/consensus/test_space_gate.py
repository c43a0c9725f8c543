"""The entries that a follower accepts while its volume is low on space (D26)."""

from __future__ import annotations

from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from raftkv_node.pb import rpc_pb2
from raftkv_node.raft.messages import APPEND, EntryBlock, Message
from raftkv_node.raft.types import Entry
from raftkv_node.server.consensus.compression import Compressor
from raftkv_node.server.space.budget import Space, budget_of
from raftkv_node.server.space.gate import MAX_COUNTED_RANGES, SpaceGate, tombstone_bytes
from raftkv_node.store import commands
from raftkv_node.store.apply.alarms import Alarms

from tests.support.store.driver import Driver, batch_of

MIB = 1 << 20
ELECTION_TICKS = 10
FULL = budget_of(Space(unit_bytes=32 * MIB, available_bytes=100 * MIB))


@pytest.fixture
def gate() -> SpaceGate:
    follower: Any = SimpleNamespace(id=2, is_leader=False, commit_index=0, last_index=0, term_at=lambda _: -1)
    follower.config, follower.alarms = SimpleNamespace(election_ticks=ELECTION_TICKS), Alarms()
    return SpaceGate(follower, follower, follower)


def admitted(gate: SpaceGate, entries: int, value_bytes: int, commit: int = 0) -> int:
    payloads = batch_of(rpc_pb2.PutRequest(key=b"k", value=bytes(value_bytes))).payloads
    data = Compressor().encode_batch(1, 1, bytes([commands.PUT]), payloads)
    block = EntryBlock([Entry(1, index + 1, 0, data) for index in range(entries)])
    message = gate.admit(Message(APPEND, 1, 2, 1, commit=commit, entries=block))
    return 0 if message is None else len(message.entries.items)


def test_d26_a_follower_accepts_entries_until_their_uncompressed_size_reaches_its_disk_space_budget(
    gate: SpaceGate,
) -> None:
    gate.renew(FULL)
    assert admitted(gate, 200, MIB) == 8


def test_d26_a_member_with_a_nearly_full_volume_accepts_only_a_limited_number_of_small_entries(gate: SpaceGate) -> None:
    budget = budget_of(Space(unit_bytes=32 * MIB, available_bytes=4 * MIB))
    gate.renew(budget)
    assert admitted(gate, 1, MIB) == 0
    assert 0 < admitted(gate, 1000, 100) < 1000
    gate.renew(budget)
    assert admitted(gate, 1, 100) == 0


def test_d26_the_space_estimate_of_a_transaction_includes_its_nested_deletions(tmp_path: Path) -> None:
    driver = Driver(tmp_path)

    def estimate(request: Any) -> int:
        batch = batch_of(request)
        return tombstone_bytes(driver.store, batch.kinds[0], batch.payloads[0])

    try:
        driver.put(b"a")
        driver.put(b"b")
        one_key, all_keys = (rpc_pb2.DeleteRangeRequest(key=b"a", range_end=end) for end in (b"", b"z"))
        for count, equivalent in ((1, one_key), (MAX_COUNTED_RANGES + 1, all_keys)):
            nested = rpc_pb2.TxnRequest(failure=[{"request_delete_range": one_key}] * count)
            assert estimate(rpc_pb2.TxnRequest(success=[{"request_txn": nested}])) == estimate(equivalent) > 0
    finally:
        driver.store.close(commit=False)
