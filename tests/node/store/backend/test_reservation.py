"""A commit allocates its space first, and waits if the volume has none (D25)."""

from __future__ import annotations

import random
from collections.abc import Iterator
from pathlib import Path

import pytest
from raftkv_node.adr.volume import Usage, Volume
from raftkv_node.pb import rpc_pb2
from raftkv_node.store.backend.snapshot import SnapshotSink

from tests.support.store.driver import Driver


class FixedVolume(Volume):
    free_bytes = 1 << 30

    def usage(self) -> Usage:
        return Usage(1 << 30, self.free_bytes)


@pytest.fixture
def volume(tmp_path: Path) -> FixedVolume:
    return FixedVolume(tmp_path)


@pytest.fixture
def driver(tmp_path: Path, volume: FixedVolume) -> Iterator[Driver]:
    made = Driver(tmp_path / "backend")
    made.store.backend.reservation.volume = volume
    made.store.set_durable_index(1 << 30)
    yield made
    made.close()


def test_d25_a_commit_waits_for_free_space_and_then_writes_only_the_entries_that_fit(
    driver: Driver, volume: FixedVolume
) -> None:
    backend, volume.free_bytes = driver.store.backend, 1 << 20
    for key in (b"a", b"b", b"c"):
        driver.put(key, bytes(1 << 20))
    assert not backend.commit_now() and backend.reservation.is_waiting and backend.failure is None
    assert driver.range(b"c").kvs[0].value == bytes(1 << 20)
    volume.free_bytes = 4 << 20
    assert backend.commit_now() and backend.committed_index == driver.index - 2
    assert not backend.reservation.is_waiting


@pytest.mark.slow
@pytest.mark.parametrize("value_bytes", [0, 300, 1400, 2050, 4100])
def test_d25_a_commit_fits_in_its_preallocated_disk_space_even_without_reusable_pages(
    driver: Driver, value_bytes: int
) -> None:
    backend, rng = driver.store.backend, random.Random(value_bytes)
    backend.store_checksums()
    with backend.env.begin():  # A reader prevents the reuse of pages.
        for keys in (range(3000), *(rng.sample(range(3000), count) for count in (100, 1000))):
            driver.apply(*(rpc_pb2.PutRequest(key=b"%d" % key, value=bytes(value_bytes)) for key in keys))
            for _ in ("puts", "purge"):
                backend.reservation.end_bytes = 0
                assert backend.commit_now()
                assert backend.size_bytes <= backend.reservation.end_bytes
                driver.compact(driver.store.revision)
                driver.sweep()


def test_d25_incoming_snapshot_fails_before_it_fills_the_volume(tmp_path: Path, volume: FixedVolume) -> None:
    sink, volume.free_bytes = SnapshotSink(tmp_path / "partial", 1, 1 << 30, volume), 8 << 20
    with pytest.raises(OSError, match="no space for a second copy"):
        sink._write()
    sink.close()


def test_a_full_volume_refuses_a_snapshot_before_any_file_is_created(tmp_path: Path, monkeypatch) -> None:
    volume = Volume(tmp_path)
    monkeypatch.setattr(volume, "make_room", lambda _size_bytes: False)
    with pytest.raises(OSError, match="no space for a second copy"):
        SnapshotSink(tmp_path / "partial", 1, 1 << 20, volume)
    assert volume.has_refused_snapshot and not (tmp_path / "partial").exists()
