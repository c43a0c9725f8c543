"""Writes over many keys are charged for those keys."""

from __future__ import annotations

import random
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from raftkv_node.api.methods import Method
from raftkv_node.config.loading import parse_arguments
from raftkv_node.pb import rpc_pb2
from raftkv_node.server.consensus.writes import WriteLimits, Writes
from raftkv_node.server.fairness.batch import Calls
from raftkv_node.server.fairness.scheduler import Scheduler
from raftkv_node.server.fairness.write_cost import MAX_COST, MAX_COUNTED_RANGES, txn_cost, written_bytes
from raftkv_node.server.fairness.write_load import FULL_ENTRY_COST
from raftkv_node.server.metrics.counters import Metrics
from raftkv_node.server.runtime.memory_limit import DEFAULT_BUDGET, MemoryBudget
from raftkv_node.server.runtime.responses import Responses
from raftkv_node.server.services.kv import KVService
from raftkv_node.store import commands
from raftkv_node.store.store import Store

from tests.support.server.connections import Connections, new_queues
from tests.support.server.workers import Workers

pytestmark = pytest.mark.interpreted("passes a fake member to compiled code")

KEYS, LEASE = 800, 7
DELETE_ALL = rpc_pb2.DeleteRangeRequest(key=b"k", range_end=b"l")
PUT = rpc_pb2.PutRequest(key=b"x")


def txn(**fields: Any) -> rpc_pb2.TxnRequest:
    return rpc_pb2.TxnRequest(**fields)


@pytest.fixture
def store(tmp_path: Path) -> Iterator[Store]:
    store = Store.open(tmp_path, cluster_id=1, member_id=2, start_thread=False)
    store.set_term(1)
    grant = rpc_pb2.LeaseGrantRequest(ID=LEASE, TTL=60)
    requests = [grant, *(rpc_pb2.PutRequest(key=b"k%04d" % number, lease=LEASE) for number in range(KEYS))]
    kinds = bytes((commands.LEASE_GRANT_WITH_ID, *[commands.PUT] * KEYS))
    entry = commands.encode_batch(1, 1, kinds, [request.SerializeToString() for request in requests])
    store.apply(1, 1, commands.decode_batch(entry), None, False)
    yield store
    store.close(commit=False)


def writes_in_first_entry(store: Store, method: int, request: Any) -> int:
    """Queues many copies of `request`, and returns the number of them that the next entry carries."""
    engine: Any = Connections()
    workers: Any = Workers()
    config, limits, metrics = parse_arguments([], {}), WriteLimits(), Metrics()
    writes = Writes(1, limits, 1)
    scheduler = Scheduler(config, writes, new_queues(), DEFAULT_BUDGET, lambda *_: None, workers, lambda: 0.0)
    member: Any = SimpleNamespace(store=store, memory=DEFAULT_BUDGET, config=config, metrics=metrics)
    member.overloaded, member.applier, member.random = False, SimpleNamespace(), random.Random(0)
    kv = KVService(member, scheduler, engine, Responses(engine))
    kv.handle(Calls(method, list(range(1, 2001)), [request.SerializeToString()] * 2000, 1.0))
    scheduler.writes.release(1.0)
    return len(writes.take(1.0).call_ids)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("method", "write"),
    [
        (Method.DELETE_RANGE, DELETE_ALL),
        (Method.DELETE_RANGE, rpc_pb2.DeleteRangeRequest(key=b"\0", range_end=b"\0")),
        (Method.TXN, txn(success=[{"request_delete_range": DELETE_ALL}])),
        (Method.TXN, txn(failure=[{"request_txn": txn(success=[{"request_delete_range": DELETE_ALL}])}])),
        (Method.TXN, txn(compare=[{"key": b"k", "range_end": b"l"}], success=[{"request_put": PUT}])),
        (Method.LEASE_REVOKE, rpc_pb2.LeaseRevokeRequest(ID=LEASE)),
    ],
    ids=["range", "all keys", "transaction", "nested transaction", "comparison", "lease"],
)
def test_writes_that_affect_many_keys_are_proposed_in_small_batches(store: Store, method: int, write: Any) -> None:
    assert 1 <= writes_in_first_entry(store, method, write) <= 11


@pytest.mark.parametrize(("key", "range_end"), [(b"k0001", b""), (b"k0001", b"k0003"), (b"y", b"z"), (b"l", b"k")])
def test_a_deletion_of_few_keys_has_the_same_scheduling_cost_as_a_put(
    store: Store, key: bytes, range_end: bytes
) -> None:
    delete = rpc_pb2.DeleteRangeRequest(key=key, range_end=range_end)
    assert writes_in_first_entry(store, Method.DELETE_RANGE, delete) == FULL_ENTRY_COST


def test_a_transaction_with_too_many_range_deletions_gets_the_maximum_scheduling_cost(store: Store) -> None:
    def nested(ranges: int) -> rpc_pb2.TxnRequest:
        deletes = txn(success=[{"request_delete_range": {"key": b"y", "range_end": b"z"}}] * (ranges // 2))
        return txn(success=[{"request_txn": deletes}], failure=[{"request_txn": deletes}])

    assert txn_cost(store, nested(MAX_COUNTED_RANGES)) == 1 + MAX_COUNTED_RANGES // 2
    assert txn_cost(store, nested(MAX_COUNTED_RANGES + 2)) == MAX_COST


def test_the_queued_writes_of_many_users_stay_within_the_memory_budget() -> None:
    memory, writes, payload = MemoryBudget.for_limit(256 << 20), Writes(1, WriteLimits(), 1), bytes(100_000)
    workers: Any = Workers()
    fair = Scheduler(parse_arguments([], {}), writes, new_queues(), memory, lambda *_: None, workers, float).writes
    for number in range(1, 500):
        fair.accept(commands.PUT, [number], [payload], len(payload), 1.0, user=f"user-{number}")
    assert 0.9 * memory.waiting_write_bytes < fair.queue.shares.total_bytes <= memory.waiting_write_bytes


@pytest.mark.slow
@pytest.mark.parametrize("key_bytes", [8, 1400, 2100])
@pytest.mark.parametrize("kind", [commands.DELETE_RANGE, commands.LEASE_REVOKE])
def test_writing_and_deleting_keys_grows_the_database_by_at_most_4_times_the_bytes_the_rate_limit_counts(
    tmp_path: Path, kind: int, key_bytes: int
) -> None:
    """The sizing rule for write limits in docs/tenants.md relies on this factor."""
    store, config = Store.open(tmp_path, cluster_id=1, member_id=2, start_thread=False), parse_arguments([], {})
    puts = [rpc_pb2.PutRequest(key=b"k%0*d" % (key_bytes, n), lease=LEASE).SerializeToString() for n in range(KEYS)]
    charged = sum(written_bytes(store, config, Calls(Method.PUT, [1], [put], 0.0), 0) for put in puts)
    grant = rpc_pb2.LeaseGrantRequest(ID=LEASE, TTL=60)
    deletion = DELETE_ALL if kind == commands.DELETE_RANGE else rpc_pb2.LeaseRevokeRequest(ID=LEASE)
    kinds, empty_bytes = bytes((commands.LEASE_GRANT_WITH_ID, *[commands.PUT] * KEYS, kind)), store.db_size_in_use_bytes
    store.set_durable_index(1)
    store.apply(1, 1, commands.Batch(1, 1, kinds, [grant.SerializeToString(), *puts, deletion.SerializeToString()]))
    store.close()
    store = Store.open(tmp_path, cluster_id=1, member_id=2, start_thread=False)
    assert 2 * KEYS * key_bytes < store.db_size_in_use_bytes - empty_bytes <= 4 * charged
    store.close()
