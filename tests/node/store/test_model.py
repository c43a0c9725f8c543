"""The store matches a reference model at every revision, regardless of caching, commits and purges."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from raftkv_node.pb import rpc_pb2
from raftkv_node.store.backend.schema import VERSION_KEY
from raftkv_node.store.mvcc.compaction import PendingCompaction
from raftkv_node.store.operations import Txn
from raftkv_node.store.reads.cold import ColdRead

from tests.support.store.comparison import SETTINGS, Pair, moments, plain
from tests.support.store.driver import TERM, Driver, batch_of, fast_folder
from tests.support.store.strategies import quotas, range_txns, ranges, txns, writes, writes_with_quotas

pytestmark = pytest.mark.slow


@SETTINGS
@given(
    steps=st.lists(st.tuples(st.lists(writes, min_size=1, max_size=3), moments), max_size=14),
    reads=st.lists(ranges, max_size=6),
    crash_first=st.booleans(),
)
def test_every_response_matches_the_reference_model(
    steps: list[tuple[list[Any], str]], reads: list[Any], crash_first: bool
) -> None:
    with fast_folder() as folder:
        pair = Pair(Path(folder))
        for requests, moment in steps:
            pair.write(*requests)
            pair.disturb(moment)
            pair.check_leases()
        for request in reads:
            pair.check(request)
        pair.check_all()
        if crash_first:
            pair.disturb("crash")
            pair.check_all()
        pair.driver.commit()
        pair.driver.sweep()
        pair.driver.commit()
        pair.check_purged()
        pair.disturb("crash")
        pair.check_all()
        pair.check_leases()
        assert pair.driver.store.keys_total == len(pair.model.history[-1])
        pair.driver.close()


@SETTINGS
@given(
    st.lists(quotas, max_size=3),
    st.lists(st.tuples(st.lists(writes_with_quotas, min_size=1, max_size=3), moments), min_size=4, max_size=12),
)
def test_prefix_quota_rejections_and_usage_match_the_reference_model(
    first: list[Any], steps: list[tuple[list[Any], str]]
) -> None:
    """A second member has no cache and no waiting client, and must store the same bytes."""
    with fast_folder() as folder:
        pair = Pair(Path(folder) / "one")
        pair.write(rpc_pb2.LeaseGrantRequest(ID=7, TTL=60), *first)
        for requests, moment in steps:
            pair.write(*requests)
            pair.check_quotas()
            pair.disturb(moment)
        other = Driver(Path(folder) / "two", value_cache_bytes=0)
        for logged in pair.log:
            other.apply(*logged, want=False)
        for driver in (pair.driver, other):
            driver.commit()
            driver.sweep()
            driver.commit()
        assert dump(other) == dump(pair.driver)
        pair.disturb("crash")
        pair.check_quotas()
        pair.check_all()
        pair.driver.close()
        other.close()


@SETTINGS
@given(
    st.lists(st.tuples(st.one_of(writes, writes, ranges, range_txns), moments), max_size=20),
    st.lists(st.one_of(ranges, range_txns), max_size=4),
)
def test_reads_in_progress_are_unaffected_by_later_writes_and_compactions(
    steps: list[tuple[Any, str]], late: list[Any]
) -> None:
    """Writes, compactions, purges and commits do not affect a read that started before them and runs later."""
    with fast_folder() as folder:
        pair = Pair(Path(folder), value_cache_bytes=0)
        waiting: list[tuple[Any, ColdRead, Any]] = []
        checks: list[Callable[[], None]] = []
        for request, moment in [*steps, *((request, "") for request in late)]:
            if isinstance(request, rpc_pb2.RangeRequest):
                checks.append(pair.start_check(request, *pair.single_key_reads()))
            elif isinstance(request, rpc_pb2.TxnRequest) and request in late:
                pass
            elif not isinstance(request, rpc_pb2.TxnRequest) or not _reads_only(request):
                pair.write(request)
            else:
                expected = pair.model.apply(request)
                read = pair.driver.store.start_txn(request)
                if isinstance(expected, Exception):
                    assert pair.driver.read_txn(request) == expected
                    read.close()
                else:
                    waiting.append((rpc_pb2.TxnResponse, read, expected))
            if moment != "crash":
                pair.disturb(moment)
        for check in checks:
            check()
        for response_type, read, expected in waiting:
            assert plain(response_type.FromString(read.run())) == expected
        pair.driver.sweep()
        assert not pair.driver.store.compacting, "nothing is pinned any more"
        pair.driver.close()


def _reads_only(request: rpc_pb2.TxnRequest) -> bool:
    return all(op.HasField("request_range") for op in [*request.success, *request.failure])


def dump(driver: Driver) -> list[list[tuple[bytes, bytes]]]:
    """Returns the contents of LMDB without the format version.

    The version can differ between members. If a lease is revoked before it is committed, the file stays at version 1. A
    member that committed in between has version 2.
    """
    backend = driver.store.backend
    databases = (
        backend.database.revisions,
        backend.database.tables[b"meta"],
        backend.database.tables[b"members"],
        backend.database.tables[b"leases"],
        backend.database.tables[b"accounts"],
    )
    with backend.env.begin() as txn:
        return [[(key, value) for key, value in txn.cursor(db) if key != VERSION_KEY] for db in databases]


@SETTINGS
@given(st.lists(st.tuples(st.lists(writes, min_size=1, max_size=4), moments, moments), max_size=14))
def test_members_store_byte_identical_data(steps: list[tuple[list[Any], str, str]]) -> None:
    """Only one member responds to clients.

    The members have different caches, and commit and purge at different times.
    """
    with fast_folder() as folder:
        one = Driver(Path(folder) / "one")
        two = Driver(Path(folder) / "two", value_cache_bytes=500, member_id=0xB2)
        for requests, first, second in steps:
            one.apply(*requests, want=True)
            two.apply(*requests, want=False)
            for driver, moment in ((one, first), (two, second)):
                if moment == "commit":
                    driver.commit()
                elif moment == "sweep":
                    driver.sweep()
                elif moment == "step":
                    driver.store.background(1)
            assert one.store.revision == two.store.revision
        left, right = one.hash(), two.hash()
        assert (left.hash, left.compact_revision, left.hash_revision) == (
            right.hash,
            right.compact_revision,
            right.hash_revision,
        ), "the hash is independent of commits and purges"
        for driver in (one, two):
            driver.commit()
            driver.sweep()
            driver.commit()
        assert dump(one) == dump(two)
        assert one.hash().hash == left.hash, "a purge does not change the hash"
        two = two.reopen()
        assert two.hash().hash == left.hash, "a restart does not change the hash"
        one.close()
        two.close()


def test_a_lease_revoked_before_it_is_persisted_does_not_raise_the_backend_format_version() -> None:
    put, grant, revoke = (
        rpc_pb2.PutRequest(key=b"a"),
        rpc_pb2.LeaseGrantRequest(ID=7, TTL=2),
        rpc_pb2.LeaseRevokeRequest(ID=7),
    )
    with fast_folder() as folder:
        one, two = Driver(Path(folder) / "one"), Driver(Path(folder) / "two")
        for driver in (one, two):
            driver.apply(put, grant)
            if driver is two:
                driver.commit()
            driver.apply(revoke)
            driver.commit()
        assert (one.store.backend.contents.version, two.store.backend.contents.version) == (1, 2)
        assert dump(one) == dump(two)
        one.close()
        two.close()


@settings(SETTINGS, max_examples=100)
@given(st.lists(st.tuples(writes, st.booleans(), st.booleans()), max_size=20), st.booleans(), st.booleans())
def test_d17_prefetching_values_before_apply_changes_no_response_or_event(
    steps: list[tuple[Any, bool, bool]], want: bool, prev: bool
) -> None:
    """Includes records that were prefetched for earlier entries and may be stale."""
    with fast_folder() as folder:
        plain_one = Driver(Path(folder) / "plain")
        ahead = Driver(Path(folder) / "ahead", value_cache_bytes=0)
        for one in (plain_one, ahead):
            one.store.watching(True, prev)
        have: dict[bytes, bytes] = {}
        for request, look, commit in steps:
            batch = batch_of(request)
            expected = plain_one.store.apply(plain_one.index + 1, TERM, batch, None, want)
            store = ahead.store
            needs = store.needs_of(batch, want) if look else None
            if needs is not None:
                have.update(store.read_records(store.cold_records(needs, have)))
            misses = store.cache_misses_total
            decoded = needs.decoded if needs is not None else None
            found = store.apply(ahead.index + 1, TERM, batch, decoded, want, have)
            assert found.events == expected.events
            assert found.revision == expected.revision
            for left, right in zip(found.results or (), expected.results or (), strict=True):
                if not isinstance(left, PendingCompaction):
                    assert left == right
            if look and not isinstance(request, rpc_pb2.TxnRequest):
                assert store.cache_misses_total == misses, "the prefetch found every required record"
            if commit:
                ahead.commit()
        assert ahead.hash().hash == plain_one.hash().hash
        ahead.close()
        plain_one.close()


@settings(SETTINGS, max_examples=40)
@given(st.lists(writes, min_size=1, max_size=10), st.data())
def test_log_replay_after_a_crash_at_any_commit_gives_the_same_store(requests: list[Any], data: st.DataObject) -> None:
    """A crash after any commit, and the log applied again from there, gives the same store."""
    with fast_folder() as folder:
        whole = Driver(Path(folder) / "whole")
        for request in requests:
            whole.apply(request)
        for boundary in range(len(requests) + 1):
            other = Driver(Path(folder) / f"at{boundary}")
            for at, request in enumerate(requests):
                other.apply(request)
                if at + 1 == boundary:
                    if data.draw(st.booleans()):
                        other.sweep()
                    other.commit()
            other = other.reopen()
            assert other.index == boundary
            for request in requests[boundary:]:
                other.apply(request)
            assert other.store.revision == whole.store.revision
            assert other.hash().SerializeToString() == whole.hash().SerializeToString()
            for driver in (whole, other):
                driver.sweep()
            assert _index(other) == _index(whole)
            other.close()
        whole.close()


def _index(driver: Driver) -> dict[bytes, Any]:
    index = driver.store.mvcc.index
    assert index.live.slice(b"", None) == sorted(key for key, entry in index.entries.items() if entry.version)
    assert index.dead.slice(b"", None) == sorted(key for key, entry in index.entries.items() if not entry.version)
    return {key: (one.rid, one.create, one.version, one.older_ids()) for key, one in index.entries.items()}


@settings(SETTINGS, max_examples=40)
@given(txns)
def test_parsed_and_serialized_requests_give_identical_results(request_: Any) -> None:
    with fast_folder() as folder:
        answers = []
        for decoded in (None, [Txn(request_)]):
            driver = Driver(Path(folder) / str(decoded is None))
            result = driver.store.apply(1, TERM, batch_of(request_), decoded, True)
            answers.append((result.results, driver.hash().hash))
            driver.close()
        assert answers[0] == answers[1]
