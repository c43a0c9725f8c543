"""Quotas per prefix in the store. `test_model.py` compares them with a model under random requests."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from raftkv_node.pb import admin_pb2, rpc_pb2
from raftkv_node.raft.configuration import initial_configuration
from raftkv_node.store.backend.schema import FIRST_VERSION, QUOTAS_KEY, QUOTAS_VERSION
from raftkv_node.store.backend.snapshot import SnapshotSink, SnapshotSource
from raftkv_node.store.budget import SLICE_KEYS
from raftkv_node.store.errors import (
    FAILED_PRECONDITION,
    INVALID_ARGUMENT,
    LEASE_NOT_FOUND,
    PERMISSION,
    EtcdError,
    StoreCorrupt,
)
from raftkv_node.store.mvcc.entry import LARGE_VALUE_BYTES
from raftkv_node.store.mvcc.quotas import MAX_PREFIX_BYTES, MAX_QUOTAS
from raftkv_node.store.validate import check_txn

from tests.support.backup import records
from tests.support.store.driver import CLUSTER, TERM, AsUser, Driver, batch_of
from tests.support.store.model import quota_exceeded

Put, Op = rpc_pb2.PutRequest, rpc_pb2.RequestOp


@pytest.fixture
def store(tmp_path: Path) -> Iterator[Driver]:
    """A store without a cache, so that any read of a committed value is counted."""
    driver = Driver(tmp_path / "store", value_cache_bytes=0)
    yield driver
    driver.close()


def put(key: bytes, value: bytes = b"", **more: Any) -> Op:
    return Op(request_put=Put(key=key, value=value, **more))


def delete(key: bytes, range_end: bytes = b"") -> Op:
    return Op(request_delete_range=rpc_pb2.DeleteRangeRequest(key=key, range_end=range_end))


def txn(*ops: Op) -> rpc_pb2.TxnRequest:
    return rpc_pb2.TxnRequest(success=ops)


def accepted(result: object) -> bool:
    return not isinstance(result, EtcdError)


def test_a_write_over_its_prefix_quota_is_rejected_and_other_writes_in_the_log_entry_are_applied(store: Driver) -> None:
    store.set_quota(b"/a/", max_bytes=10)
    full, over, other = store.apply(Put(key=b"/a/1", value=b"123456"), Put(key=b"/a/2", value=b"x"), Put(key=b"/b"))
    assert over.message == (
        'raftkv: quota exceeded: prefix "/a/" is limited to 10 bytes; delete keys under it or raise the quota'
    )
    assert (full.header.revision, other.header.revision) == (2, 3)
    assert store.quota_usage() == {b"/a/": (1, 10)}
    assert not store.store.alarms.raised
    assert store.store.quotas.ordered[0].rejected_total == 1


def test_a_prefix_above_its_limit_accepts_writes_that_do_not_increase_usage(store: Driver) -> None:
    for key in (b"a1", b"a2", b"a3"):
        store.put(key, b"12345678")
    assert store.set_quota(b"a", max_keys=1, max_bytes=5).used_bytes == 30
    assert accepted(store.put(b"a1", b"87654321"))
    assert accepted(store.put(b"a1", ignore_value=True))
    assert accepted(store.put(b"a2", b"1"))
    assert accepted(store.txn(txn(delete(b"a3"), put(b"a4", b"12345678"))))
    assert store.put(b"a2", b"12") == quota_exceeded(b"a", "5 bytes")
    assert store.put(b"a5") == quota_exceeded(b"a", "1 keys")
    assert store.quota_usage() == {b"a": (3, 23)}


def test_a_key_counts_toward_every_enclosing_prefix(store: Driver) -> None:
    store.set_quota(b"/t/a/", max_keys=2)
    store.set_quota(b"/t/", max_keys=3)
    assert all(map(accepted, store.apply(Put(key=b"/t/a/1"), Put(key=b"/t/b/1"), Put(key=b"/t/b/2"))))
    assert store.put(b"/t/a/2") == quota_exceeded(b"/t/", "3 keys")
    assert accepted(store.txn(txn(put(b"/t/a/2"), delete(b"/t/b/", b"/t/b0"))))
    assert store.put(b"/t/a/3") == quota_exceeded(b"/t/a/", "2 keys")
    assert store.apply(admin_pb2.DeleteQuotaRequest(prefix=b"/t/a/"))[0].deleted
    assert accepted(store.put(b"/t/a/3"))
    assert store.quota_usage() == {b"/t/": (3, 18)}


def test_overlapping_deletes_in_a_transaction_free_quota_only_once_per_key(store: Driver) -> None:
    store.apply(Put(key=b"a"), Put(key=b"b1"), Put(key=b"c"))
    store.set_quota(b"b", max_keys=1)
    deletions = (delete(b"a", b"b2"), delete(b"b1"), delete(b"b0", b"b3"), delete(b"c", b"d"))
    revision = store.store.revision
    assert store.txn(txn(*deletions, put(b"b8"), put(b"b9"))) == quota_exceeded(b"b", "1 keys")
    assert store.store.revision == revision
    assert accepted(store.txn(txn(*deletions, put(b"b8"))))


def test_a_key_that_a_transaction_deletes_and_writes_again_frees_nothing(store: Driver) -> None:
    store.put(b"b1")
    store.set_quota(b"b", max_keys=1)
    assert store.txn(txn(delete(b"b", b"\0"), put(b"b1"), put(b"b2"))) == quota_exceeded(b"b", "1 keys")
    assert accepted(store.txn(txn(put(b"b2"), put(b"b3"), delete(b"b2", b"\0"))))
    assert store.quota_usage() == {b"b": (1, 2)}


def test_expired_deleted_and_overwritten_values_do_not_count_toward_a_quota(store: Driver) -> None:
    store.set_quota(b"k", max_bytes=12)
    store.grant(7)
    for _ in range(20):
        assert accepted(store.put(b"k1", b"1234", lease=7))
    store.put(b"k2", b"1234")
    assert store.put(b"k3", lease=8) == LEASE_NOT_FOUND
    store.expire(7)
    assert store.quota_usage() == {b"k": (1, 6)}
    store.delete(b"k", b"l")
    assert store.quota_usage() == {b"k": (0, 0)}


@pytest.mark.parametrize("size", [0, 1, 127, 128, 16383, 16384, LARGE_VALUE_BYTES - 1, LARGE_VALUE_BYTES, 2 << 20])
def test_values_of_any_size_are_counted_exactly_without_reading_them(store: Driver, size: int) -> None:
    store.put(b"k1", bytes(size))
    store.commit()
    store.set_quota(b"k", max_bytes=2 * size + 4)
    assert store.put(b"k2", bytes(size + 1)) == quota_exceeded(b"k", f"{2 * size + 4} bytes")
    assert accepted(store.put(b"k2", bytes(size)))
    store.commit()
    assert store.store.cache_misses_total == 0
    reopened = store.reopen()
    assert reopened.quota_usage() == {b"k": (2, 2 * size + 4)}
    reopened.put(b"k1")
    reopened.delete(b"k2")
    assert (reopened.quota_usage(), reopened.store.cache_misses_total) == ({b"k": (1, 2)}, 0)
    reopened.close()


def pauses(store: Driver, request: Any) -> Iterator[None]:
    """Applies a request with a pause at every opportunity, and yields during each pause."""
    store.store.apply(store.index + 1, TERM, batch_of(request), must_pause=lambda: True)
    while store.store.paused:
        yield
        store.store.resume()


def test_existing_keys_are_counted_incrementally_and_only_when_a_quota_is_created(store: Driver) -> None:
    keys = 8 * SLICE_KEYS + 1
    store.apply(*(Put(key=b"k%05d" % number, value=b"v") for number in range(keys)), Put(key=b"l"))
    during = [store.quota_usage() for _ in pauses(store, admin_pb2.Quota(prefix=b"k", max_keys=1))]
    assert during[:8] == [{}] * 8
    assert store.quota_usage() == {b"k": (keys, 7 * keys)}
    assert not list(pauses(store, admin_pb2.Quota(prefix=b"k", max_keys=5)))
    store.commit()
    reopened = store.reopen()
    assert reopened.quota_usage() == {b"k": (keys, 7 * keys)}
    reopened.close()


def test_the_quota_check_counts_the_deletions_of_a_transaction_incrementally(store: Driver) -> None:
    keys = 3 * SLICE_KEYS + 10
    store.apply(*(Put(key=b"k%04d" % number) for number in range(keys)))
    store.set_quota(b"k", max_bytes=5 * keys)
    assert len(list(pauses(store, txn(delete(b"k0", b"k9"), put(b"kz", bytes(5 * keys - 1)))))) >= 3
    assert (store.quota_usage(), store.store.quotas.ordered[0].rejected_total) == ({b"k": (keys, 5 * keys)}, 1)
    assert list(pauses(store, txn(delete(b"k0", b"k9"), put(b"kz", bytes(5 * keys - 2)))))
    assert store.quota_usage() == {b"k": (1, 5 * keys)}


def test_the_quota_check_of_a_large_nested_transaction_runs_incrementally(store: Driver) -> None:
    store.set_quota(b"k", max_keys=1)
    puts = [Op(request_txn=txn(*[put(b"k%02d/%02d" % (i, j)) for j in range(25)])) for i in range(40)]
    deletions = [Op(request_txn=txn(*[delete(b"x%02d/%02d" % (i, j)) for j in range(25)])) for i in range(40)]
    request = txn(*puts, *deletions)
    assert check_txn(request) is None
    assert len(list(pauses(store, request))) >= 2000 // SLICE_KEYS
    assert (store.store.revision, store.store.quotas.ordered[0].rejected_total) == (1, 1)


def test_a_caller_without_permission_learns_nothing_about_a_quota(store: Driver) -> None:
    store.put(b"secret")
    store.set_quota(b"s", max_keys=1)
    records.apply(store.store, *records.users("password"))
    assert store.apply(AsUser("ann"), Put(key=b"s2", value=b"v"))[1] == PERMISSION
    assert store.apply(AsUser("root"), Put(key=b"s2", value=b"v"))[1] == quota_exceeded(b"s", "1 keys")


def test_the_quota_exceeded_error_escapes_unprintable_bytes_in_the_prefix(store: Driver) -> None:
    store.set_quota(b"\xff\n", max_bytes=1)
    assert r'prefix "\xff\x0a" is limited' in store.put(b"\xff\n").message


def test_invalid_quotas_and_quotas_beyond_the_maximum_count_are_rejected(store: Driver) -> None:
    for prefix, max_keys in ((b"", 1), (bytes(MAX_PREFIX_BYTES + 1), 1), (b"a", 0)):
        assert store.set_quota(prefix, max_keys=max_keys).grpc_code == INVALID_ARGUMENT
    limits = [admin_pb2.Quota(prefix=b"%d/" % number, max_keys=1) for number in range(MAX_QUOTAS)]
    store.store.quotas.restore(admin_pb2.StoredQuotas(quotas=limits).SerializeToString())
    assert store.set_quota(b"new", max_keys=1).grpc_code == FAILED_PRECONDITION
    assert accepted(store.set_quota(b"7/", max_keys=2))


def test_the_backend_format_version_is_raised_only_when_a_quota_is_set(store: Driver) -> None:
    store.put(b"a")
    store.apply(admin_pb2.DeleteQuotaRequest(prefix=b"a"))
    store.commit()
    assert store.store.backend.contents.version == FIRST_VERSION
    store.set_quota(b"a", max_keys=1)
    store.commit()
    store.grant(7)
    store.commit()
    assert store.store.backend.contents.version == QUOTAS_VERSION


def test_a_member_that_installs_a_snapshot_has_the_same_quotas(store: Driver, tmp_path: Path) -> None:
    store.put(b"a1", b"value")
    store.set_quota(b"a", max_keys=1)
    store.commit()
    source = SnapshotSource(store.store.backend, CLUSTER, initial_configuration({1: b""}).encode())
    sink = SnapshotSink(tmp_path / "received", CLUSTER, 1 << 26)
    while data := source.read(1000):
        sink.feed(data)
    sink.finish()
    behind = Driver(tmp_path / "behind")
    behind.set_quota(b"b", max_keys=1)
    behind.store.replace(Driver(tmp_path / "received").store).close(commit=False)
    assert behind.quota_usage() == {b"a": (1, 7)}
    assert behind.put(b"a2", b"v") == quota_exceeded(b"a", "1 keys")
    behind.close()


def test_damaged_stored_quotas_stop_the_store_from_opening(store: Driver) -> None:
    backend = store.store.backend
    with backend.env.begin(write=True, db=backend.database.tables[b"meta"]) as stored:
        stored.put(QUOTAS_KEY, b"\x0a\x7f")
    with pytest.raises(StoreCorrupt, match="a quota is invalid"):
        store.reopen()
