"""The checksum list, its migration into the file, and the digest (D20 to D22)."""

from __future__ import annotations

import random
import weakref
import zlib
from collections.abc import Callable

import pytest
from raftkv_node._engine import ChecksumList, KeyOrderError, item_sum
from raftkv_node.adr.files import Files
from raftkv_node.pb import admin_pb2, rpc_pb2
from raftkv_node.raft.configuration import Configuration
from raftkv_node.store.backend import checksums
from raftkv_node.store.backend.defragment import rewrite
from raftkv_node.store.backend.schema import CHECKSUMS_TABLE, FIRST_VERSION
from raftkv_node.store.backend.scrub import find_damage
from raftkv_node.store.backend.snapshot import SnapshotSink, SnapshotSource
from raftkv_node.store.encoding import MASK64, record_id
from raftkv_node.store.errors import StoreDamaged

from tests.support.store.driver import CLUSTER, Driver, Request
from tests.support.store.page_faults import replace_bytes

MakeDriver = Callable[..., Driver]


def digest(driver: Driver) -> checksums.Digest:
    result = driver.store.request_digest(driver.index)
    driver.commit()
    found = result.result(0)
    assert found is not None
    return found


def fill(driver: Driver, count: int = 600) -> Driver:
    driver.apply(*(rpc_pb2.PutRequest(key=b"k%d" % (i * i % 101), value=b"v%d" % i) for i in range(count)))
    driver.commit()
    return driver


def mix(z: int) -> int:
    z = (z + 0x9E3779B97F4A7C15) & MASK64
    z = (z ^ z >> 30) * 0xBF58476D1CE4E5B9 & MASK64
    z = (z ^ z >> 27) * 0x94D049BB133111EB & MASK64
    return z ^ z >> 31


def test_stored_checksums_have_the_documented_format() -> None:
    listed, crc = ChecksumList(), zlib.crc32(b"x")
    ids = [record_id(5), record_id(6, 0, True), record_id(6, 1), record_id(262), record_id(263, 9)]
    for rid in ids:
        listed.add((rid, b"x"))
    steps = [b"\0", b"\3", b"\x81", b"\xfe\0\1\0", b"\xff" + ids[-1]]
    assert listed.blocks(b"", 9) == [(ids[0], b"".join(step + crc.to_bytes(4) for step in steps))]
    assert listed.sum_from(ids[-1]) == mix(mix(263) ^ (18 << 32 | crc))
    assert item_sum(b"meta", b"k", b"x") == mix(zlib.crc32(b"metak") << 32 | crc)
    for wrong in (ids[-1], b"\xff"):
        with pytest.raises(KeyOrderError):
            listed.add((wrong, b"x"))


@pytest.mark.parametrize("seed", range(5))
def test_record_checksums_match_a_reference_model_in_memory_and_after_reloading(seed: int) -> None:
    rng, listed, main, sub = random.Random(seed), ChecksumList(), 1, 0
    model: dict[bytes, bytes] = {}
    stored: dict[bytes, bytes | None] = {}
    for _ in range(30):
        for _ in range(rng.randrange(1, 300)):
            step = rng.choice((1, 1, 1, 62, 63, 64, (1 << 24) - 1, 1 << 24))
            main, sub = (main + step, 0) if rng.random() < 0.6 else (main, sub + step)
            model.update([listed.add((record_id(main, sub, rng.random() < 0.3), rng.randbytes(9)))])
        start = rng.choice(list(model))
        removed = {rid: model.pop(rid) for rid in rng.sample(list(model), rng.randrange(len(model)))}
        listed.remove(list(removed))
        stored.update(listed.take_changes())
        loaded = ChecksumList()
        assert all(loaded.load_block(key, block) for key, block in sorted(stored.items()) if block)
        assert (len(listed), listed.sum) == (len(model), loaded.sum)
        assert loaded.mismatches(list(model), list(model.values())) == []
        assert len(listed.mismatches(list(removed), list(removed.values()))) == len(removed)
        assert listed.ids(start + b"\0", b"\xff", 70) == [rid for rid in model if rid > start][:70]
        loaded.remove([rid for rid in model if rid < start])
        assert listed.sum_from(start) == loaded.sum
        assert len(listed.blocks(b"", 10_000)) <= len(model) // 32 + 2


def test_d21_defragmenting_a_format_version_1_database_stores_no_checksums(driver: Driver) -> None:
    backend = fill(driver).store.backend
    rewrite(backend, driver.path, Files())
    with backend.env.begin() as txn:
        assert (backend.contents.version, txn.stat(backend.database.tables[CHECKSUMS_TABLE])["entries"]) == (
            FIRST_VERSION,
            0,
        )


@pytest.mark.parametrize("interruption", ["none", "crash", "defragmentation"])
@pytest.mark.parametrize("steps", [1, 3])
def test_d21_adding_checksums_to_an_existing_database_survives_writes_and_interruptions(
    make_driver: MakeDriver, monkeypatch: pytest.MonkeyPatch, steps: int, interruption: str
) -> None:
    monkeypatch.setattr(checksums, "STEP_BLOCKS", 2)
    driver = fill(make_driver())
    driver.store.backend.store_checksums()
    for _ in range(steps):
        assert driver.store.backend.commit_now()
    if interruption == "crash":
        driver.crash()
        driver = make_driver()
    elif interruption == "defragmentation":
        rewrite(driver.store.backend, driver.path, Files())
    assert not driver.store.backend.has_checksums
    driver.compact(100)
    driver.sweep()
    fill(driver).store.backend.store_checksums()
    before = digest(driver)
    driver.crash()
    driver = make_driver()
    driver.sweep()
    find_damage(driver.store.backend)
    assert (driver.store.backend.has_checksums, driver.store.backend.damage, digest(driver)) == (True, None, before)


def test_d22_compaction_progress_causes_no_digest_mismatch(make_driver: MakeDriver) -> None:
    fast, slow = fill(make_driver("fast")), fill(make_driver("slow"))
    for driver in (fast, slow):
        driver.delete(b"k1", b"k3")
        fill(driver, 20).compact(610)
    fast.sweep()
    fast.commit()
    expected = digest(fast)
    assert expected.is_complete and not digest(slow).is_complete
    while slow.store.background(5):
        assert digest(slow).differences(expected) == []
    assert digest(slow).differences(expected) == []
    assert digest(slow) == expected


@pytest.mark.parametrize("stored", [False, True])
def test_d22_a_snapshot_has_the_digest_and_checksums_of_its_source(make_driver: MakeDriver, stored: bool) -> None:
    source = make_driver()
    if stored:
        source.store.backend.store_checksums()
    source.grant(7)
    sink = SnapshotSink(fill(source).path.with_name("copy"), CLUSTER, 1 << 30)
    sink.feed(SnapshotSource(source.store.backend, CLUSTER, Configuration().encode()).read(1 << 30))
    sink.finish()
    copy = make_driver("copy")
    assert (digest(copy), copy.store.backend.has_checksums, copy.store.backend.damage) == (digest(source), stored, None)


@pytest.mark.parametrize(
    ("make_request", "part"),
    [
        (lambda n: rpc_pb2.PutRequest(key=b"k", value=b"%d" % n), "history"),
        (lambda n: rpc_pb2.PutRequest(key=b"k", value=b"%d" % n), "compacted"),
        (lambda n: rpc_pb2.LeaseGrantRequest(ID=1, TTL=n), "items"),
        (lambda n: rpc_pb2.AuthRoleAddRequest(name=str(n)), "items"),
        (lambda n: rpc_pb2.Member(ID=1, name=str(n)), "items"),
        (lambda n: rpc_pb2.AlarmRequest(action="ACTIVATE", memberID=n, alarm="NOSPACE"), "items"),
        (lambda n: admin_pb2.Quota(prefix=b"p", max_keys=n), "items"),
    ],
)
def test_d22_digest_comparison_identifies_which_part_of_the_state_differs(
    make_driver: MakeDriver, make_request: Callable[[int], Request], part: str
) -> None:
    digests = []
    for n in (10, 11):
        driver = make_driver(str(n))
        driver.apply(make_request(n))
        if part == "compacted":
            driver.compact(2)
        digests.append(digest(driver))
    assert digests[0].differences(digests[1]) == [part]


def test_d22_digest_is_computed_at_exactly_the_requested_index(make_driver: MakeDriver) -> None:
    behind, ahead = make_driver("behind"), make_driver("ahead", start_thread=True, commit_interval_seconds=0.001)
    superseded, requested = ahead.store.request_digest(9), ahead.store.request_digest(1)
    for driver in (behind, ahead, ahead):
        driver.put(b"k")
    ahead.store.set_durable_index(2)
    assert (superseded.result(0), requested.result(30)) == (None, digest(behind))
    assert ahead.store.request_digest(2).result(30) is not None
    assert ahead.store.request_digest(1).result(30) is None


def test_a_reference_to_a_read_exception_does_not_keep_the_old_database_open_after_a_repair(driver: Driver) -> None:
    backend, rid = fill(driver).store.backend, record_id(300)
    record, damaged_file = backend.reader.read(rid), weakref.ref(backend.database)
    assert replace_bytes(driver.path / "data.mdb", record, bytes(len(record)))
    with pytest.raises(StoreDamaged) as kept:
        backend.reader.read(rid)
    backend.supply({rid: record})
    rewrite(backend, driver.path, Files())
    assert kept.tb is not None and damaged_file() is None
