"""The store's responses, commits, compaction and error handling."""

from __future__ import annotations

import errno
import os
import threading
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import lmdb
import pytest
from raftkv_node.pb import rpc_pb2
from raftkv_node.store import commands, recovery, sorted_keys
from raftkv_node.store import errors as e
from raftkv_node.store.backend import contents, install, writer
from raftkv_node.store.backend import database as backend
from raftkv_node.store.encoding import record_id
from raftkv_node.store.errors import StoreCorrupt, StoreError, StoreNewer, StoreUnusable, UnknownCommand
from raftkv_node.store.mvcc import compaction, range_counts
from raftkv_node.store.mvcc import cursor as cursor_module
from raftkv_node.store.mvcc.compaction import PendingCompaction
from raftkv_node.store.reads.cold import ColdRead
from raftkv_node.store.store import Store
from raftkv_node.util.threads import NICE

from tests.support.store.driver import CLUSTER, MEMBER, TERM, Driver, batch_of

RangeRequest, Compare, RequestOp = rpc_pb2.RangeRequest, rpc_pb2.Compare, rpc_pb2.RequestOp


def put_op(key: bytes, value: bytes = b"", **more: object) -> RequestOp:
    return RequestOp(request_put=rpc_pb2.PutRequest(key=key, value=value, **more))  # type: ignore[arg-type]


def range_op(key: bytes, **more: object) -> RequestOp:
    return RequestOp(request_range=RangeRequest(key=key, **more))  # type: ignore[arg-type]


def delete_op(key: bytes, range_end: bytes = b"", **more: object) -> RequestOp:
    return RequestOp(
        request_delete_range=rpc_pb2.DeleteRangeRequest(key=key, range_end=range_end, **more)  # type: ignore[arg-type]
    )


def test_puts_and_deletes_update_revisions_versions_and_headers(driver: Driver) -> None:
    assert driver.store.revision == 1
    first = driver.put(b"k", b"1")
    assert (first.header.cluster_id, first.header.member_id, first.header.raft_term) == (CLUSTER, MEMBER, TERM)
    assert first.header.revision == 2
    driver.put(b"k", b"2")
    kv = driver.range(b"k").kvs[0]
    assert (kv.create_revision, kv.mod_revision, kv.version, kv.value) == (2, 3, 2, b"2")
    deleted = driver.delete(b"k", prev_kv=True)
    assert deleted.deleted == 1 and deleted.prev_kvs[0].value == b"2" and deleted.header.revision == 4
    assert driver.delete(b"k").header.revision == 4, "a delete of nothing makes no revision"
    driver.put(b"k", b"3")
    kv = driver.range(b"k").kvs[0]
    assert (kv.create_revision, kv.mod_revision, kv.version) == (5, 5, 1)
    assert driver.range(b"k", revision=3).kvs[0].value == b"2"
    assert driver.range(b"k", revision=3).header.revision == 5
    assert not driver.range(b"k", revision=4).kvs
    assert driver.range(b"k", revision=6) == e.FUTURE_REVISION


def test_put_honors_ignore_value_and_prev_kv(driver: Driver) -> None:
    assert driver.put(b"k", ignore_value=True) == e.KEY_NOT_FOUND
    assert driver.put(b"k", lease=7) == e.LEASE_NOT_FOUND
    driver.put(b"k", b"v")
    answer = driver.put(b"k", ignore_value=True, prev_kv=True)
    assert answer.prev_kv.value == b"v" and answer.prev_kv.version == 1
    kv = driver.range(b"k").kvs[0]
    assert (kv.value, kv.version) == (b"v", 2)
    assert driver.put(b"other", b"x", prev_kv=True).HasField("prev_kv") is False


@pytest.mark.parametrize("size", [0, 1, 127, 128, 129, 16383, 16384, 2_097_151, 2_097_152])
def test_keys_and_values_round_trip_at_length_encoding_boundaries(driver: Driver, size: int) -> None:
    for key in (b"a", b"k" * 126, b"k" * 127, b"k" * 128, b"k" * 300):
        driver.put(key, b"v" * size)
        kv = driver.range(key).kvs[0]
        assert kv.key == key and kv.value == b"v" * size
    driver.commit()
    again = driver.reopen()
    for key in (b"a", b"k" * 126, b"k" * 127, b"k" * 128, b"k" * 300):
        assert again.range(key).kvs[0].value == b"v" * size
    again.close()


def test_txn_sees_its_writes_and_takes_one_revision(driver: Driver) -> None:
    driver.put(b"a", b"0")
    answer = driver.txn(
        rpc_pb2.TxnRequest(
            compare=[Compare(key=b"a", target=Compare.VERSION, version=1)],
            success=[
                range_op(b"a", range_end=b"z"),
                put_op(b"b", b"1", prev_kv=True),
                range_op(b"a", range_end=b"z"),
                delete_op(b"a", prev_kv=True),
                range_op(b"a", range_end=b"z"),
            ],
        )
    )
    assert answer.succeeded and answer.header.revision == 3
    before, put, between, deleted, after = answer.responses
    assert [kv.key for kv in before.response_range.kvs] == [b"a"] and before.response_range.header.revision == 2
    assert put.response_put.header.revision == 3 and not put.response_put.header.cluster_id
    assert [kv.key for kv in between.response_range.kvs] == [b"a", b"b"]
    assert deleted.response_delete_range.prev_kvs[0].value == b"0"
    assert [kv.key for kv in after.response_range.kvs] == [b"b"] and after.response_range.header.revision == 3
    assert driver.range(b"b").kvs[0].mod_revision == 3
    assert driver.txn(rpc_pb2.TxnRequest(failure=[put_op(b"c")])).header.revision == 3


def test_missing_key_compares_as_zero_and_fails_value_comparisons(driver: Driver) -> None:
    for target, field in (
        (Compare.VERSION, "version"),
        (Compare.CREATE, "create_revision"),
        (Compare.MOD, "mod_revision"),
    ):
        assert driver.txn(rpc_pb2.TxnRequest(compare=[Compare(key=b"x", target=target, **{field: 0})])).succeeded
    lease = Compare(key=b"x", target=Compare.LEASE, lease=0)
    assert driver.txn(rpc_pb2.TxnRequest(compare=[lease])).succeeded
    for result in (Compare.EQUAL, Compare.NOT_EQUAL, Compare.LESS, Compare.GREATER):
        value = Compare(key=b"x", target=Compare.VALUE, result=result, value=b"")
        assert not driver.txn(rpc_pb2.TxnRequest(compare=[value])).succeeded


def test_nested_comparisons_are_evaluated_before_any_write(driver: Driver) -> None:
    nested = rpc_pb2.TxnRequest(
        compare=[Compare(key=b"a", target=Compare.VERSION, version=0)],
        success=[put_op(b"then")],
        failure=[put_op(b"else")],
    )
    answer = driver.txn(rpc_pb2.TxnRequest(success=[put_op(b"a"), RequestOp(request_txn=nested)]))
    inner = answer.responses[1].response_txn
    assert inner.succeeded and inner.HasField("header") and inner.header.revision == 0
    assert driver.range(b"then").count == 1 and driver.range(b"else").count == 0


def test_txn_that_returns_an_error_changes_nothing(driver: Driver) -> None:
    driver.put(b"a", b"1")
    bad = [
        ([put_op(b"b"), put_op(b"c", lease=9)], e.LEASE_NOT_FOUND),
        ([put_op(b"b"), put_op(b"c", ignore_value=True)], e.KEY_NOT_FOUND),
        ([put_op(b"b"), range_op(b"a", revision=99)], e.FUTURE_REVISION),
        ([put_op(b"b"), range_op(b"a", revision=-1)], e.COMPACTED),
    ]
    for ops, error in bad:
        assert driver.txn(rpc_pb2.TxnRequest(success=ops)) == error
    assert driver.store.revision == 2 and driver.range(b"b").count == 0


def test_compaction_removes_history_below_its_revision(driver: Driver) -> None:
    for value in (b"1", b"2", b"3"):
        driver.put(b"k", value)
    driver.delete(b"k")
    driver.put(b"other", b"x")
    assert driver.compact(7) == e.FUTURE_REVISION
    assert driver.compact(3).header.revision == 6
    assert driver.compact(3) == e.COMPACTED
    assert driver.range(b"k", revision=2) == e.COMPACTED
    assert driver.range(b"k", revision=3).kvs[0].value == b"2", "reading at the compacted revision is allowed"
    waiting = driver.compact(6, physical=True)
    assert isinstance(waiting, PendingCompaction)
    assert driver.store.finished_compactions() == []
    driver.sweep()
    assert driver.store.finished_compactions() == []
    driver.commit()
    assert driver.store.finished_compactions() == [waiting]
    assert driver.store.finished_compactions() == []
    with driver.store.backend.contents.all_records() as records:
        assert len(list(records)) == 1, "only the newest record of the one live key is left"
    assert driver.store.mvcc.index.entries.keys() == {b"other"}


def test_range_with_a_limit_still_counts_all_keys(driver: Driver) -> None:
    for n in range(10):
        driver.put(b"k%d" % n)
    answer = driver.range(b"k", b"l", limit=4)
    assert len(answer.kvs) == 4 and answer.more and answer.count == 10
    answer = driver.range(b"k4", b"\0", count_only=True)
    assert answer.count == 6 and not answer.kvs
    assert driver.range(b"\0", b"\0", keys_only=True).count == 10


def test_restart_restores_keys_and_membership_as_of_the_last_backend_commit(driver: Driver) -> None:
    driver.put(b"a", b"1")
    driver.store.apply_configuration(2, TERM, b"members")
    driver.apply(rpc_pb2.Member(ID=5, name="n5", clientURLs=["http://x"]))
    driver.put(b"a", b"2")
    driver.commit(3)
    driver.put(b"a", b"3")
    again = driver.reopen()
    store = again.store
    assert (store.applied_index, store.applied_term, store.revision) == (3, TERM, 2)
    assert (store.configuration, store.configuration_index) == (b"members", 2)
    assert rpc_pb2.Member.FromString(store.members[5]).name == "n5"
    assert again.range(b"a").kvs[0].value == b"1"
    store.apply_configuration(4, TERM, b"fewer", removed_members=[5])
    again.commit()
    once_more = again.reopen()
    assert once_more.store.members == {} and once_more.store.configuration == b"fewer"
    once_more.close()


def test_d13_backend_commit_is_synced_and_atomic(driver: Driver, monkeypatch: pytest.MonkeyPatch) -> None:
    flags = driver.store.backend.env.flags()
    assert (flags["sync"], flags["metasync"], flags["map_async"]) == (True, True, False)
    driver.put(b"a", b"1")
    driver.commit()
    committed = driver.index
    driver.put(b"a", b"2")

    class Broken:
        def pack(self, *_: int) -> bytes:
            raise OSError("in the middle of the transaction, after the records")

    monkeypatch.setattr(writer, "APPLIED", Broken())
    driver.store.set_durable_index(driver.index)
    assert not driver.store.backend.commit_now()
    assert driver.store.failed is not None
    monkeypatch.undo()
    again = driver.reopen()
    assert again.index == committed
    assert [(kv.value, kv.mod_revision) for kv in again.range(b"a").kvs] == [(b"1", 2)]
    again.close()


def test_d14_the_backend_commits_only_entries_that_are_durable_in_the_raft_log(driver: Driver) -> None:
    for n in range(5):
        driver.put(b"k%d" % n)
    driver.store.set_durable_index(2)
    driver.store.backend.commit_now()
    assert driver.store.committed_index == 2
    assert not driver.store.backend.commit_now()
    assert driver.reopen().store.revision == 3


def test_d14_log_truncation_lowers_the_durable_index(driver: Driver) -> None:
    """Durable entries 2 and 3 are truncated. Their replacements are applied before they are locally durable."""
    driver.put(b"k")
    driver.store.set_durable_index(3)
    driver.store.set_durable_index(1)
    driver.put(b"k", b"of the new leader")
    driver.store.backend.commit_now()
    assert driver.store.committed_index == 1


def test_d14_backend_commit_during_log_truncation_excludes_the_new_leaders_non_durable_entries(driver: Driver) -> None:
    """The log is truncated by one entry after the commit thread has examined the first chunk."""
    backend = driver.store.backend

    class Watched(list[Any]):
        def __iter__(self) -> Iterator[Any]:
            for at, chunk in enumerate(list.__iter__(self)):
                yield chunk
                if not at:
                    driver.store.set_durable_index(1)
                    driver.put(b"k", b"of the new leader")

        def __getitem__(self, which: Any) -> Any:
            return list.__getitem__(self, which)

    driver.put(b"k")
    driver.store.set_durable_index(2)
    backend.queue.chunks = Watched(backend.queue.chunks)
    backend.commit_now()
    assert driver.store.committed_index == 1


def test_out_of_order_entries_are_rejected(driver: Driver) -> None:
    driver.put(b"a")
    for index, term in ((1, TERM), (3, TERM), (2, TERM - 1)):
        with pytest.raises(StoreError, match="does not follow"):
            driver.store.apply_empty(index, term)


def test_d16_an_entry_with_an_unknown_command_fails_before_any_of_its_writes_is_applied(driver: Driver) -> None:
    batch = batch_of(rpc_pb2.PutRequest(key=b"a", value=b"b"), rpc_pb2.PutRequest(key=b"c"))
    newer = commands.Batch(1, 1, bytes([commands.PUT, 99]), batch.payloads)
    with pytest.raises(UnknownCommand, match="99"):
        driver.store.apply(1, TERM, newer)
    assert driver.store.applied_index == 0 and driver.range(b"a").count == 0


def test_d15_failed_commit_fails_the_store_and_is_not_retried(driver: Driver, monkeypatch: pytest.MonkeyPatch) -> None:
    driver.put(b"a")
    driver.store.set_durable_index(1)
    calls = []

    def fail(chunks: object) -> None:
        calls.append(chunks)
        raise lmdb.Error("Input/output error")

    monkeypatch.setattr(driver.store.backend, "_write", fail)
    assert not driver.store.backend.commit_now()
    monkeypatch.undo()
    assert not driver.store.backend.commit_now(), "not retried"
    assert len(calls) == 1 and "Input/output error" in str(driver.store.failed)
    with pytest.raises(StoreError, match="store has failed"):
        driver.put(b"b")


def test_commit_fails_if_lmdb_skips_a_record(driver: Driver) -> None:
    driver.put(b"a")
    later = record_id(99), driver.store.backend.queue.chunks[0].records[record_id(2)]
    with driver.store.backend.env.begin(write=True) as txn:
        txn.put(*later, db=driver.store.backend.database.revisions)
    driver.store.set_durable_index(1)
    assert not driver.store.backend.commit_now()
    assert "LMDB stored only 0 of 1 records" in str(driver.store.failed)


def test_exception_in_the_commit_callback_fails_the_store(make_driver: Callable[..., Driver]) -> None:
    def refuse(index: int) -> None:
        raise RuntimeError(f"no room for {index}")

    driver = make_driver(on_commit=refuse)
    driver.put(b"a")
    driver.store.set_durable_index(1)
    driver.store.backend.commit_now()
    assert str(driver.store.failed) == "no room for 1"


@pytest.mark.interpreted("makes a step fail")
def test_exception_during_apply_fails_the_store(driver: Driver, monkeypatch: pytest.MonkeyPatch) -> None:
    def fail() -> None:
        raise MemoryError

    monkeypatch.setattr(driver.store.mvcc, "finish_batch", fail)
    with pytest.raises(MemoryError):
        driver.put(b"a")
    monkeypatch.undo()
    with pytest.raises(StoreError, match="has failed"):
        driver.put(b"b")
    driver.store.set_durable_index(9)
    assert not driver.store.backend.commit_now() and driver.store.committed_index == 0


def test_modifying_the_store_without_a_log_entry_fails_the_next_apply(driver: Driver) -> None:
    """The change would belong to no chunk, so it would never be committed."""
    driver.put(b"a")
    driver.store.mvcc.put_as_revision(b"b", b"\x0a\x01b", b"\x01v")
    with pytest.raises(StoreError, match="while no log entry"):
        driver.put(b"c")


def test_writes_keep_the_number_of_unsorted_keys_in_the_index_bounded(driver: Driver) -> None:
    """Otherwise a range request would have to sort an unbounded number of keys."""
    for number in range(sorted_keys.MERGE_THRESHOLD_KEYS - 1):
        driver.put(b"%06d" % number)
    assert len(driver.store.mvcc.index.live.fresh) == sorted_keys.MERGE_THRESHOLD_KEYS - 1
    driver.put(b"one more")
    assert not driver.store.mvcc.index.live.fresh


def test_values_outside_the_cache_are_read_on_a_worker_thread(make_driver: Callable[..., Driver]) -> None:
    driver = make_driver(value_cache_bytes=2000)
    for n in range(100):
        driver.put(b"k%03d" % n, b"v" * 200)
    driver.commit()
    cold = driver.store.start_range(RangeRequest(key=b"k000"))
    assert isinstance(cold, ColdRead)
    driver.put(b"k000", b"new")
    answers: list[bytes] = []
    worker = threading.Thread(target=lambda: answers.append(cold.run()))
    worker.start()
    worker.join()
    answer = rpc_pb2.RangeResponse.FromString(answers[0])
    assert answer.kvs[0].value == b"v" * 200 and answer.header.revision == 101, "the read reflects its start"
    assert isinstance(driver.store.start_range(RangeRequest(key=b"k000")), bytes)


def test_compaction_does_not_finish_until_an_earlier_read_completes(driver: Driver) -> None:
    for n in range(600):
        driver.put(b"k%03d" % n, b"1")
    cold = driver.store.start_range(RangeRequest(key=b"k", range_end=b"l"))
    assert isinstance(cold, ColdRead)
    for n in range(600):
        driver.put(b"k%03d" % n, b"2")
    driver.compact(driver.store.revision)
    driver.sweep()
    driver.commit()
    assert driver.store.compacting
    answer = rpc_pb2.RangeResponse.FromString(cold.run())
    assert answer.count == 600 and {kv.value for kv in answer.kvs} == {b"1"}
    driver.sweep()
    assert not driver.store.compacting


def test_the_backend_commits_in_the_background_and_on_close(tmp_path: Path) -> None:
    committed = threading.Event()
    indexes: list[int] = []

    def on_commit(index: int) -> None:
        indexes.append(index)
        committed.set()

    store = Store.open(tmp_path / "s", commit_interval_seconds=0.001, on_commit=on_commit)
    store.apply(1, 1, batch_of(rpc_pb2.PutRequest(key=b"a", value=b"b")))
    store.set_durable_index(1)
    assert committed.wait(30)
    store.apply(2, 1, batch_of(rpc_pb2.PutRequest(key=b"a", value=b"c")))
    store.set_durable_index(2)
    store.close()
    assert indexes[0] == 1 and indexes[-1] == 2
    again = Store.open(tmp_path / "s", start_thread=False)
    assert again.applied_index == 2
    again.close()


@pytest.fixture
def make_resting(make_driver: Callable[..., Driver], monkeypatch: pytest.MonkeyPatch) -> Callable[..., Driver]:
    """Creates stores that start a commit immediately and pause for `rest_seconds` between slices."""

    def make(name: str, rest_seconds: float = 30.0, **options: int) -> Driver:
        monkeypatch.setattr(backend, "PAUSE_PER_WORK", 1e9)
        monkeypatch.setattr(backend, "MAX_PAUSE_SECONDS", rest_seconds)
        return make_driver(name, start_thread=True, commit_interval_seconds=0.001, **options)

    return make


def seconds_to_commit(driver: Driver, then: Callable[[], None] | None = None) -> float:
    began = time.monotonic()
    driver.store.set_durable_index(driver.index)
    if then is not None:
        then()
    while driver.store.committed_index < driver.index:
        time.sleep(0.001)
    return time.monotonic() - began


def puts(slices: int, value: bytes = b"v") -> list[rpc_pb2.PutRequest]:
    return [rpc_pb2.PutRequest(key=b"k%06d" % n, value=value) for n in range(slices * writer.SLICE_RECORDS)]


@pytest.mark.slow
def test_large_commit_is_throttled_unless_the_store_is_closing(make_resting: Callable[..., Driver]) -> None:
    """Regression: after a stall all members committed seconds of changes at once, which starved requests of CPU."""
    driver = make_resting("at-rest", 1.0)
    driver.apply(*puts(3))
    took = seconds_to_commit(driver)
    assert took > 2.0
    assert driver.store.backend.commit_seconds.total <= took - 1.9, "the reported duration excludes pauses"
    driver.close()
    driver = make_resting("closed")
    driver.apply(*puts(3))

    def close() -> None:
        time.sleep(0.1)  # Let the commit reach its pause.
        driver.store.close()

    assert seconds_to_commit(driver, close) < 30


def test_small_commit_is_not_throttled(make_resting: Callable[..., Driver]) -> None:
    driver = make_resting("s")
    driver.apply(*puts(1))
    assert seconds_to_commit(driver) < 30


@pytest.mark.slow
def test_backend_commit_is_not_throttled_while_the_write_buffer_is_full(make_resting: Callable[..., Driver]) -> None:
    """No entry is added while apply waits, so no new write can signal that the commit is urgent."""
    value = bytes(100)
    size = 4 * writer.SLICE_RECORDS * len(value)
    driver = make_resting("s", buffer_limit_bytes=size)
    driver.apply(*puts(4, value))
    assert driver.store.backpressure
    # Let the commit thread find that no entry is durable yet.
    time.sleep(0.1)
    assert seconds_to_commit(driver) < 30


def test_throttling_of_a_running_backend_commit_stops_when_the_write_buffer_fills(
    make_resting: Callable[..., Driver],
) -> None:
    value = bytes(100)
    size = 8 * writer.SLICE_RECORDS * len(value)
    driver = make_resting("s", buffer_limit_bytes=size)
    driver.apply(*puts(3, value))

    def more() -> None:
        time.sleep(0.1)  # Let the commit reach its pause.
        driver.apply(*puts(5, value))
        driver.store.set_durable_index(driver.index)

    assert seconds_to_commit(driver, more) < 30


def commits_of_a_backlog(driver: Driver) -> int:
    """Returns the number of transactions used to commit a backlog of 12 MiB."""
    requests = puts(12, bytes(1024))
    for at in range(0, len(requests), 64):
        driver.apply(*requests[at : at + 64])
    time.sleep(0.3)  # Make the writes older than the last pass.
    before = driver.store.backend.commits_total
    seconds_to_commit(driver)
    return driver.store.backend.commits_total - before


@pytest.mark.slow
def test_a_write_backlog_is_spread_over_several_backend_commits(make_driver: Callable[..., Driver]) -> None:
    """Regression: after a stall every member committed up to 16 MiB in one transaction at the same time."""
    driver = make_driver("s", start_thread=True, commit_interval_seconds=0.01)
    assert commits_of_a_backlog(driver) > 4


@pytest.mark.slow
def test_backlog_above_the_buffer_limit_is_committed_in_few_transactions(make_driver: Callable[..., Driver]) -> None:
    driver = make_driver("s", start_thread=True, commit_interval_seconds=0.01, buffer_limit_bytes=1 << 20)
    assert commits_of_a_backlog(driver) <= 4


def test_full_write_buffer_is_committed_before_the_commit_interval(make_driver: Callable[..., Driver]) -> None:
    driver = make_driver("s", start_thread=True, commit_interval_seconds=60.0, buffer_limit_bytes=1 << 20)
    driver.store.set_durable_index(1 << 30)
    for _ in range(2):
        driver.apply(*puts(1, bytes(1024)))
    assert seconds_to_commit(driver) < 30


@pytest.mark.parametrize(("entries", "key_bytes"), [(3, 100_000), (1000, 1)])
def test_a_backlog_of_no_op_deletes_causes_backpressure_and_an_early_backend_commit(
    make_driver: Callable[..., Driver], entries: int, key_bytes: int
) -> None:
    driver = make_driver("s", commit_interval_seconds=60.0, buffer_limit_bytes=100_000)
    for _ in range(entries):
        driver.apply(rpc_pb2.DeleteRangeRequest(key=b"k" * key_bytes))
    assert driver.store.backpressure and not driver.store.backend.queue.buffered_bytes
    assert seconds_to_commit(driver, driver.store.backend.start) < 30
    assert not driver.store.backpressure


def test_close_does_not_wait_for_the_commit_interval(make_driver: Callable[..., Driver]) -> None:
    driver = make_driver("s", start_thread=True, commit_interval_seconds=60.0)
    driver.apply(*puts(1))
    time.sleep(0.1)  # Let the commit thread start waiting.
    assert seconds_to_commit(driver, driver.store.close) < 30


@pytest.mark.slow
def test_commit_thread_does_not_spin_while_entries_are_not_durable(
    make_driver: Callable[..., Driver], monkeypatch: pytest.MonkeyPatch
) -> None:
    driver = make_driver("s", start_thread=True, commit_interval_seconds=0.1, buffer_limit_bytes=1 << 20)
    passes: list[int] = []
    commit = driver.store.backend._commit_once

    def counted(limit_bytes: int) -> bool:
        passes.append(limit_bytes)
        return commit(limit_bytes)

    monkeypatch.setattr(driver.store.backend, "_commit_once", counted)
    driver.apply(*puts(2, bytes(1024)))
    time.sleep(0.5)
    assert 1 <= len(passes) <= 8
    assert seconds_to_commit(driver) < 30


@pytest.mark.parametrize("limit", [1, 2, 3, 5, 6, 7, 20, 29, 30, 31])
def test_range_limit_and_count_are_correct_when_the_key_index_is_scanned_incrementally(
    driver: Driver, monkeypatch: pytest.MonkeyPatch, limit: int
) -> None:
    """Regression: after reaching its limit, the read truncated the keys left to count and failed without a response."""
    monkeypatch.setattr(cursor_module, "SLICE_KEYS", 3)
    for n in range(30):
        driver.put(b"k%02d" % n, b"v%d" % n)
    past = driver.store.revision
    driver.put(b"k00", b"later")
    driver.delete(b"k29")
    whole = driver.range(b"k", b"l", revision=past)
    for more in ({}, {"keys_only": True}, {"count_only": True}):
        found = driver.range(b"k", b"l", revision=past, limit=limit, **more)
        assert found.count == 30
        if "count_only" not in more:
            assert [kv.key for kv in found.kvs] == [kv.key for kv in whole.kvs][:limit]
            assert found.more == (limit < 30)
    for revision, total in ((past, 30), (0, 29)):
        ops = [range_op(b"k", range_end=b"l", limit=limit, revision=revision)]
        answer = driver.read_txn(rpc_pb2.TxnRequest(success=ops)).responses[0].response_range
        assert (len(answer.kvs), answer.count) == (min(limit, total), total)


def test_newer_backend_format_version_is_rejected(driver: Driver) -> None:
    driver.put(b"a")
    driver.commit()
    backend = driver.store.backend
    with backend.env.begin(write=True) as txn:
        txn.put(b"version", (9).to_bytes(4, "big"), db=backend.database.tables[b"meta"])
    driver.crash()
    with pytest.raises(StoreNewer, match=r"\(format version 9\) was written by a newer release"):
        Driver(driver.path)


def test_malformed_database_file_or_record_is_rejected(tmp_path: Path, driver: Driver) -> None:
    folder = tmp_path / "garbage"
    folder.mkdir()
    (folder / "data.mdb").write_bytes(b"not a database" * 1000)
    with pytest.raises(StoreError):
        Driver(folder)
    driver.put(b"a", b"b")
    driver.commit()
    backend = driver.store.backend
    with backend.env.begin(write=True) as txn:
        txn.put(bytes(7) + b"\x02" + bytes(4), b"\xff\xff", db=backend.database.revisions)
    with pytest.raises(StoreCorrupt, match="record"):
        driver.reopen()


@pytest.mark.parametrize("where", ["_measure", "load_meta", "load_members", "all_records"])
def test_damaged_page_is_reported_as_corruption_at_every_startup_step(
    driver: Driver, monkeypatch: pytest.MonkeyPatch, where: str
) -> None:
    """Regression: LMDB errors made the member exit with a traceback and a generic exit code."""
    driver.put(b"a", b"b")
    driver.commit()
    driver.crash()

    def damaged(*_: object) -> None:
        raise lmdb.CorruptedError("mdb_cursor_get: MDB_CORRUPTED: Located page was wrong type")

    monkeypatch.setattr(backend.Backend if where == "_measure" else contents.Contents, where, damaged)
    with pytest.raises(StoreCorrupt, match=r"cannot be read: .*MDB_CORRUPTED"):
        Driver(driver.path)


def test_failure_to_create_the_backend_directory_is_reported(tmp_path: Path) -> None:
    (tmp_path / "file").write_text("")
    with pytest.raises(StoreError, match="cannot be created"):
        Store.open(tmp_path / "file" / "store")


def test_shared_error_objects_do_not_leak_memory_through_tracebacks(driver: Driver) -> None:
    """Regression: the tracebacks of shared error constants grew and retained the frames of rejected requests."""
    for value in (b"1", b"2", b"3"):
        driver.put(b"k", value)
    driver.compact(3)
    put = rpc_pb2.PutRequest(key=b"k", lease=77)
    refused = [
        driver.put(b"k", b"v" * 1000, lease=77),
        driver.put(b"none", ignore_value=True),
        driver.range(b"k", revision=1000),
        driver.range(b"k", revision=2),
        driver.txn(rpc_pb2.TxnRequest(success=[RequestOp(request_put=put)])),
        driver.read_txn(rpc_pb2.TxnRequest(success=[range_op(b"k", revision=1000)])),
    ]
    assert refused == [
        *(e.LEASE_NOT_FOUND, e.KEY_NOT_FOUND, e.FUTURE_REVISION, e.COMPACTED),
        *(e.LEASE_NOT_FOUND, e.FUTURE_REVISION),
    ]
    constants = [one for one in vars(e).values() if isinstance(one, e.EtcdError)]
    assert len(constants) > 10
    assert not [one for one in constants if one.__traceback__ is not None or one.__context__ is not None]


@pytest.mark.parametrize("number", [errno.EACCES, errno.EROFS, errno.EMFILE, errno.ENOMEM])
def test_permission_and_resource_errors_are_not_reported_as_corruption(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, number: int
) -> None:
    """Regression: the member reported corruption, and the operator replaced it."""

    class Refused(lmdb.Error):
        code = number

    def refused(*_: object, **__: object) -> None:
        raise Refused(f"{tmp_path}: {os.strerror(number)}")

    monkeypatch.setattr(lmdb, "open", refused)
    with pytest.raises(StoreUnusable, match=f"{tmp_path}.*: {os.strerror(number)}"):
        Store.open(tmp_path)
    with pytest.raises(StoreUnusable, match=os.strerror(number)):
        install.snapshot_of(tmp_path)
    number = errno.EIO
    Refused.code = number
    with pytest.raises(StoreError, match="Input/output error") as caught:
        Store.open(tmp_path)
    assert not isinstance(caught.value, StoreUnusable)


def _pages(
    driver: Driver, size: int, *, stream: bool = False, between: Callable[[], object] | None = None
) -> list[int]:
    """Lists [k, l) in pages at one revision, as API servers do, and checks each page against the whole."""
    whole = driver.range(b"k", range_end=b"l")
    revision, key, found, counts = whole.header.revision, b"k", [], []
    while True:
        request = RangeRequest(key=key, range_end=b"l", limit=size, revision=revision if found else 0)
        if stream:
            cursor = driver.store.open_range(request)
            answer = rpc_pb2.RangeResponse()
            while not cursor.finished:
                piece = rpc_pb2.RangeStreamResponse.FromString(driver.store.start_piece(cursor, 1 << 20).run())
                answer.MergeFrom(piece.range_response)
        else:
            answer = rpc_pb2.RangeResponse.FromString(driver.run(driver.store.start_range(request)))
        found += answer.kvs
        counts.append(answer.count)
        assert answer.count == whole.count - len(found) + len(answer.kvs)
        assert answer.more == (len(found) < whole.count)
        if not answer.more:
            assert found == list(whole.kvs)
            return counts
        key = answer.kvs[-1].key + b"\0"
        if between is not None:
            between()


@pytest.mark.slow
@pytest.mark.parametrize("stream", [False, True])
@pytest.mark.parametrize("cache", [2000, 1 << 30], ids=["cold", "cached"])
def test_paginated_list_has_linear_cost_during_writes(
    make_driver: Callable[..., Driver], monkeypatch: pytest.MonkeyPatch, stream: bool, cache: int
) -> None:
    driver = make_driver(value_cache_bytes=cache)
    for n in range(3000):
        driver.put(b"k%04d" % n, b"1")
    driver.delete(b"k0100", range_end=b"k0120")
    driver.commit()
    looked_at = 0
    candidates = cursor_module.Cursor._candidates

    def counted(*arguments: Any) -> object:
        nonlocal looked_at
        found = candidates(*arguments)
        looked_at += len(found[0])
        return found

    monkeypatch.setattr(cursor_module.Cursor, "_candidates", counted)
    turn = iter(range(10_000))

    def write() -> None:
        at = next(turn)
        driver.put(b"k%04d" % (7 * at % 3000), b"2")
        driver.put(b"k%04d-new" % (11 * at % 3000), b"2")
        driver.delete(b"k%04d" % (2999 - at))

    assert len(_pages(driver, 50, stream=stream, between=write)) == 60
    assert looked_at <= 4 * 3000, "once for each page, and some more where keys are gone"


def test_count_cache_for_paginated_lists_is_bounded(driver: Driver, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(range_counts, "GENERATION_ENTRIES", 3)
    for n in range(40):
        driver.put(b"k%02d" % n)
    _pages(driver, 3, between=lambda: driver.put(b"k00"))
    known = driver.store.mvcc.totals
    assert len(known._new) <= 3 and len(known._old) <= 3


def test_interrupted_compaction_does_not_resurrect_deleted_keys(driver: Driver) -> None:
    """Records are purged in revision order. Otherwise a tombstone could be purged before the value that it deletes."""
    turns = compaction.SWEEP_RECORDS
    for turn in range(turns):
        for key in (b"a", b"b", b"c"):
            driver.put(key, b"%d" % turn)
    driver.delete(b"b")
    driver.compact(driver.put(b"z").header.revision)
    deleted: list[bytes] = []
    stops = 0
    for _ in range(100):
        driver.commit()
        driver = driver.reopen()
        assert {kv.key for kv in driver.range(b"a", b"\xff").kvs} == {b"a", b"c", b"z"}
        while driver.store.background() and not driver.store.backend.queue.queued_deletes:
            pass  # Purge one chunk, then crash.
        if not driver.store.backend.queue.queued_deletes:
            break
        deleted += [rid for chunk in driver.store.backend.queue.chunks for rid in chunk.deletes]
        stops += 1
    driver.close()
    assert deleted == sorted(deleted) and len(deleted) == 2 * (turns - 1) + turns + 1
    assert stops >= 3


def test_back_to_back_compactions_still_delete_records(driver: Driver) -> None:
    keys = [b"k%d" % number for number in range(5)]
    for key in keys * 2:
        driver.put(key)
    for _ in range(2 * len(keys)):
        for key in keys:
            driver.put(key)
        driver.compact(driver.store.revision)
        driver.store.background(1)
    assert driver.store.backend.queue.queued_deletes
    driver.sweep()
    driver.commit()
    assert len(driver.store.backend.reader.scan(b"", b"\xff" * 12, 1000)) == len(keys)


@pytest.mark.slow
def test_compaction_outpaces_writes_even_with_slow_commits(driver: Driver) -> None:
    def write(count: int) -> None:
        driver.apply(*[rpc_pb2.PutRequest(key=b"k", value=b"v")] * count)

    written = 2 * compaction.MAX_QUEUED_DELETES
    write(3 * written)
    driver.compact(driver.store.revision)
    driver.commit()
    driver.sweep()
    assert driver.store.compacting, "the deletes queued for one commit are bounded"
    write(written)
    driver.sweep()
    assert driver.store.backend.queue.queued_deletes > written


def test_loading_a_large_backend_runs_at_low_cpu_priority_and_propagates_corruption_errors(
    make_driver: Callable[..., Driver], monkeypatch: pytest.MonkeyPatch
) -> None:
    driver = make_driver()
    driver.put(b"key", b"value")
    driver.commit()
    driver.close()
    load, nice = recovery._load_records, []

    def loading(*arguments: Any) -> int:
        nice.append(os.getpriority(os.PRIO_PROCESS, 0))
        if len(nice) > 1:
            raise StoreCorrupt("damaged")
        return load(*arguments)

    monkeypatch.setattr(recovery, "LARGE_BYTES", 0)
    monkeypatch.setattr(recovery, "_load_records", loading)
    before, driver = os.getpriority(os.PRIO_PROCESS, 0), make_driver()
    assert driver.range(b"key").kvs[0].value == b"value"
    assert nice == [min(before + NICE, 19)] and os.getpriority(os.PRIO_PROCESS, 0) == before
    driver.close()
    with pytest.raises(StoreCorrupt, match="damaged"):
        make_driver()
