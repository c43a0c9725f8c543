"""Lease revocation, expiry and persistence in the store. `test_model.py` compares the responses with a model."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
from raftkv_node.pb import rpc_pb2
from raftkv_node.raft.configuration import initial_configuration
from raftkv_node.store import errors as e
from raftkv_node.store.backend.schema import VERSION, VERSION_KEY
from raftkv_node.store.backend.snapshot import SnapshotSink, SnapshotSource
from raftkv_node.store.lease.apply import MAX_TTL_SECONDS

from tests.support.store.driver import CLUSTER, TERM, Driver, Expiry, TtlCheckpoint, batch_of


def test_e2_revoking_a_lease_deletes_all_its_keys_in_one_revision(driver: Driver) -> None:
    driver.grant(7)
    for key in (b"c", b"a", b"b"):
        driver.put(key, lease=7)
    driver.put(b"other")
    driver.store.watching(True, True)
    before = driver.store.revision
    applied = driver.store.apply(driver.index + 1, TERM, batch_of(rpc_pb2.LeaseRevokeRequest(ID=7)))
    ((revision, events),) = applied.events
    assert revision == before + 1 == driver.store.revision
    assert [(event.key, event.deleted) for event in events] == [(b"a", True), (b"b", True), (b"c", True)]
    assert all(event.prev is not None for event in events)
    assert [kv.key for kv in driver.range(b"\0", b"\0").kvs] == [b"other"]
    assert driver.revoke(7) == e.LEASE_NOT_FOUND
    assert driver.put(b"d", lease=7) == e.LEASE_NOT_FOUND


def test_revoking_a_lease_without_keys_creates_no_revision(driver: Driver) -> None:
    driver.grant(7)
    before = driver.store.revision
    assert driver.revoke(7).header.revision == before


def test_e3_lease_expiry_from_an_earlier_term_is_ignored(driver: Driver) -> None:
    driver.grant(7)
    driver.put(b"k", lease=7)
    assert driver.expire(7, TERM - 1) == e.LEASE_NOT_FOUND
    assert driver.range(b"k").count == 1
    assert driver.expire(7, TERM).header.revision == driver.store.revision
    assert driver.range(b"k").count == 0


def test_e3_ttl_checkpoint_from_an_earlier_term_is_ignored(driver: Driver) -> None:
    driver.grant(7)
    driver.apply(TtlCheckpoint({7: 12}, TERM - 1))
    assert not driver.store.leases.remaining
    driver.apply(TtlCheckpoint({7: 12}))
    assert driver.store.leases.remaining == {7: 12}


def test_e3_stale_expiry_or_checkpoint_does_not_affect_a_reused_lease_id(driver: Driver) -> None:
    driver.grant(7)
    known = driver.index
    driver.revoke(7)
    driver.grant(7)
    driver.apply(TtlCheckpoint({7: 12}, TERM, known))
    assert driver.expire(7, TERM, known) == e.LEASE_NOT_FOUND
    assert (driver.store.leases.ttls, driver.store.leases.remaining) == ({7: 60}, {})
    driver.commit()
    driver = driver.reopen()
    assert driver.expire(7, TERM, known) == e.LEASE_NOT_FOUND
    assert driver.expire(7, TERM, known + 2).header.revision


def test_a_put_moves_its_key_to_another_lease_or_to_none(driver: Driver) -> None:
    leases = driver.store.leases
    driver.grant(7)
    driver.grant(8)
    driver.put(b"k", b"v", lease=7)
    driver.put(b"k", b"v", lease=8)
    assert (leases.keys(7), leases.keys(8)) == ([], [b"k"])
    driver.put(b"k", ignore_value=True, lease=7)
    driver.put(b"k", b"w", ignore_lease=True)
    assert (leases.keys(7), leases.keys(8)) == ([b"k"], [])
    driver.put(b"k", b"v")
    assert not leases.lease_of
    driver.revoke(7)
    assert driver.range(b"k").count == 1


@pytest.mark.parametrize("ttl", [MAX_TTL_SECONDS + 1, (1 << 63) - 1])
def test_grant_rejects_an_excessive_ttl_and_a_zero_or_duplicate_id(driver: Driver, ttl: int) -> None:
    assert driver.grant(7, ttl) == e.LEASE_TTL_TOO_LARGE
    assert driver.grant(0) == e.LEASE_NOT_FOUND
    assert driver.grant(-7, MAX_TTL_SECONDS).TTL == MAX_TTL_SECONDS
    assert driver.grant(-7) == e.LEASE_EXISTS


def test_truncated_lease_expiry_or_ttl_checkpoint_command_is_rejected_without_effect(driver: Driver) -> None:
    class Odd(Expiry):
        def SerializeToString(self) -> bytes:
            return super().SerializeToString()[:-1]

    class OddRemaining(TtlCheckpoint):
        def SerializeToString(self) -> bytes:
            return super().SerializeToString()[:-1]

    driver.grant(7)
    for kind, one in ((Expiry, Odd(7)), (TtlCheckpoint, OddRemaining({7: 3}))):
        batch = batch_of(kind(*one))
        batch.payloads[0] = one.SerializeToString()
        assert driver.store.apply(driver.index + 1, TERM, batch).results == [e.MALFORMED_REQUEST]
    assert (driver.store.leases.ttls, driver.store.leases.remaining) == ({7: 60}, {})


def test_leases_and_their_keys_survive_a_restart(make_driver: Callable[..., Driver]) -> None:
    driver = make_driver()
    for lease in (7, 8, -9):
        driver.grant(lease)
    for key, lease in ((b"a", 7), (b"b", 7), (b"c", 8), (b"d", -9), (b"a", 8), (b"gone", 8)):
        driver.put(key, b"v" * 300, lease=lease)
    driver.delete(b"gone")
    driver.put(b"c", b"now without")
    driver.apply(TtlCheckpoint({8: 12}))
    driver.revoke(-9)
    driver.commit()
    driver = driver.reopen()
    leases = driver.store.leases
    assert (leases.ttls, leases.remaining) == ({7: 60, 8: 60}, {8: 12})
    assert leases.lease_of == {b"a": 8, b"b": 7}
    assert (leases.keys(7), leases.keys(8), leases.keys(-9)) == ([b"b"], [b"a"], [])


@pytest.mark.parametrize("restarts", [False, True])
def test_e8_stored_keys_with_a_missing_lease_stay_until_its_id_is_granted_and_revoked(
    make_driver: Callable[..., Driver], restarts: bool
) -> None:
    driver = make_driver()
    driver.grant(8)
    for key in (b"kept", b"rewritten", b"deleted"):
        driver.put(key, lease=8)
    driver.commit()
    backend, digest = driver.store.backend, driver.hash().hash
    with backend.env.begin(write=True) as txn:
        txn.drop(backend.database.tables[b"leases"], delete=False)
    driver = driver.reopen()
    driver.grant(7)
    driver.commit()
    driver = driver.reopen() if restarts else driver
    assert (driver.hash().hash, driver.store.leases.ttls, driver.range(b"kept").kvs[0].lease) == (digest, {7: 60}, 8)
    driver.put(b"rewritten")
    driver.delete(b"deleted")
    driver.grant(8)
    driver.commit()
    driver = driver.reopen() if restarts else driver
    driver.revoke(8)
    assert [kv.key for kv in driver.range(b"\0", b"\0").kvs] == [b"rewritten"]


def _stream(driver: Driver) -> bytes:
    source = SnapshotSource(driver.store.backend, CLUSTER, initial_configuration([1]).encode())
    data = source.read(1 << 30)
    assert source.done
    return data


def test_snapshots_include_leases(make_driver: Callable[..., Driver], tmp_path: Path) -> None:
    driver = make_driver()
    driver.grant(7)
    driver.put(b"k", lease=7)
    driver.commit()
    sink = SnapshotSink(tmp_path / "taken", CLUSTER, 1 << 30)
    sink.feed(_stream(driver))
    sink.finish()
    taken = make_driver("taken")
    assert taken.store.leases.ttls == {7: 60}
    assert taken.store.leases.keys(7) == [b"k"]
    other = make_driver("other")
    other.store.replace(taken.store).close()
    assert other.store.leases.keys(7) == [b"k"]


def test_first_lease_permanently_raises_the_backend_format_version(
    make_driver: Callable[..., Driver], tmp_path: Path
) -> None:
    """Release 0.1.0 reads only version 1. A backend without leases keeps that version, which allows a rollback."""

    def version(driver: Driver) -> int:
        return int(VERSION.unpack(driver.store.backend.contents.load_meta()[VERSION_KEY])[0])

    driver = make_driver()
    driver.put(b"k", b"v")
    driver.commit()
    assert version(driver) == 1
    driver.grant(7)
    driver.commit()
    assert version(driver) == 2
    driver.revoke(7)
    driver.commit()
    driver = driver.reopen()
    driver.put(b"k", b"w")
    driver.commit()
    assert version(driver) == 2
    sink = SnapshotSink(tmp_path / "taken", CLUSTER, 1 << 30)
    sink.feed(_stream(driver))
    sink.finish()
    assert version(make_driver("taken")) == 2


def test_d17_values_of_a_revoked_or_expired_lease_are_prefetched_for_watchers(
    make_driver: Callable[..., Driver],
) -> None:
    driver = make_driver(value_cache_bytes=0)
    store = driver.store
    driver.grant(7)
    for key in (b"a", b"b"):
        driver.put(key, b"v", lease=7)
    driver.commit()
    store.watching(True, True)
    for request in (rpc_pb2.LeaseRevokeRequest(ID=7), Expiry(7)):
        batch: Any = batch_of(request)
        needs = store.needs_of(batch, False)
        assert needs is not None
        have: dict[bytes, bytes] = {}
        assert len(store.cold_records(needs, have)) == 2
    have.update(store.read_records(store.cold_records(needs, have)))
    applied = store.apply(driver.index + 1, TERM, batch, None, False, have)
    assert [event.prev is not None for event in applied.events[0][1]] == [True, True]
    assert store.cache_misses_total == 0
