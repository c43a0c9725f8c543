"""A replay that skips history through the index delivers the same events as a full scan."""

from __future__ import annotations

import random
from collections.abc import Callable, Hashable
from typing import Any

import pytest
from raftkv_node.pb import rpc_pb2
from raftkv_node.store.watch import indexed_history, resync_job
from raftkv_node.store.watch.codec import Encoded
from raftkv_node.store.watch.resync_job import ResyncJob, SizeLimits, WatchSpec
from raftkv_node.store.watch.watchers import Watcher

from tests.support.store.driver import Driver
from tests.support.store.watches import Watching, create

Put, Delete = rpc_pb2.PutRequest, rpc_pb2.DeleteRangeRequest
KEYS = [b"%c%d" % (letter, number) for letter in b"abz" for number in range(5)]
RANGES = [(b"a", b"b"), (b"a", b"c"), (b"a2", b"b3"), (b"b1", b""), (b"y", b"\0"), (b"n", b"o")]
"""Overlapping ranges, a single key, an unbounded range and an empty one. None contains the busy keys."""
SIZES = SizeLimits(response_bytes=1 << 20, large_revision_bytes=1 << 20)


def write(driver: Driver, rng: random.Random) -> None:
    """Applies one request, which usually changes only keys that are not watched."""
    busy = [{"request_put": Put(key=b"m%d" % number, value=b"busy")} for number in range(rng.randrange(1, 4))]
    key, value = rng.choice(KEYS), b"%d" % driver.store.revision
    mixed = [*busy, *({"request_put": Put(key=one, value=value)} for one in rng.sample(KEYS, 3))]
    rng.shuffle(mixed)
    requests = [
        rpc_pb2.TxnRequest(success=busy),
        Put(key=key, value=value),
        Put(key=key + value, value=value),
        Delete(key=key),
        Delete(key=key, range_end=key[:1] + b"9"),
        rpc_pb2.TxnRequest(success=mixed),
    ]
    driver.apply(*rng.choices(requests, [30, 4, 1, 2, 1, 1]))


def watchers(driver: Driver, rng: random.Random) -> list[Watcher]:
    """Returns watchers with random options. Some start at the compact revision."""
    stream, oldest = Watching(driver).hub.open_stream(0.0), max(1, driver.store.compact_revision)
    for key, end in rng.sample(RANGES, rng.randrange(1, 4)):
        start = oldest + rng.choice([0, 1, rng.randrange(40)])
        create(stream, key, end, start_revision=start, prev_kv=rng.random() < 0.7)
    return list(stream.watchers.values())


def replay(driver: Driver, specs: list[WatchSpec], target: int) -> dict[Hashable, Encoded]:
    """Runs jobs up to `target`. Each job is created before the previous one releases its pin."""
    found: dict[Hashable, Encoded] = {spec.watcher: [] for spec in specs}
    job = ResyncJob(driver.store, specs, target, SIZES)
    while True:
        job.run()
        assert job.failed is None and job.through >= job.first
        for watcher, events in job.found.items():
            found[watcher] += events
        if job.through == target:
            job.close()
            return found
        specs = [spec._replace(next_revision=max(spec.next_revision, job.through + 1)) for spec in specs]
        previous, job = job, ResyncJob(driver.store, specs, target, SIZES)
        previous.close()


class InterleavingLock:
    """Calls `step` before each acquisition by the job, which is when the apply thread may run."""

    def __init__(self, step: Callable[[], None]) -> None:
        self._step = step

    def __enter__(self) -> None:
        self._step()

    def __exit__(self, *_: Any) -> None:
        pass


def replay_beside_writes(driver: Driver, rng: random.Random, specs: list[WatchSpec]) -> dict[Hashable, Encoded]:
    """Runs one job while keys are created, deleted and compacted. Returns its events."""

    def step() -> None:
        for _ in range(rng.randrange(3)):
            write(driver, rng)
        if rng.random() < 0.2:
            driver.compact(driver.store.revision)
            driver.sweep()
            driver.commit()

    job: Any = ResyncJob(driver.store, specs, driver.store.revision, SIZES)
    job._mvcc = WithLock(driver.store.mvcc, InterleavingLock(step))
    job.run()
    job.close()
    assert job.failed is None and job.through == job.target
    return {spec.watcher: job.found.get(spec.watcher, []) for spec in specs}


class WithLock:
    """A job's view of an `Mvcc`, with another lock. The apply thread keeps the real one."""

    def __init__(self, mvcc: Any, lock: InterleavingLock) -> None:
        self._mvcc, self.lock = mvcc, lock

    def __getattr__(self, name: str) -> Any:
        return getattr(self._mvcc, name)


@pytest.mark.parametrize(
    "seed", [pytest.param(seed, marks=pytest.mark.slow if seed < 4 else pytest.mark.long) for seed in range(100)]
)
def test_replay_through_the_index_equals_a_full_scan(make_driver, monkeypatch, seed: int) -> None:
    rng, driver = random.Random(seed), make_driver(value_cache_bytes=0)
    skipping_lookups = []

    def find_changes(mvcc: Any, intervals: Any, start: bytes, last: int) -> indexed_history.IndexedChanges:
        found = indexed_history.find_changes(mvcc, intervals, start, last)
        skipping_lookups.append(found.scan_from > start)
        return found

    monkeypatch.setattr(resync_job, "find_changes", find_changes)
    monkeypatch.setattr(resync_job, "QUIET_RATIO", 1)
    for _ in range(5):
        for _ in range(120):
            write(driver, rng)
        driver.commit(driver.index - rng.randrange(30))
        specs = [WatchSpec(w, w.key, w.end, w.next_revision, w.variant) for w in watchers(driver, rng)]
        monkeypatch.setattr(resync_job, "QUIET_RECORDS", 1 << 60)
        scanned = replay(driver, specs, driver.store.revision)

        monkeypatch.setattr(resync_job, "QUIET_RECORDS", 1)
        monkeypatch.setattr(resync_job, "SLICE_RECORDS", rng.randrange(1, 6))
        monkeypatch.setattr(indexed_history, "SLICE_KEYS", rng.randrange(1, 6))
        monkeypatch.setattr(indexed_history, "MAX_CHANGED_KEYS", rng.choice([3, 1000, 1000]))
        monkeypatch.setattr(indexed_history, "MAX_FOUND_RECORDS", rng.choice([1, 20, 5000]))
        with monkeypatch.context() as patch:
            patch.setattr(resync_job, "JOB_RECORDS", rng.randrange(3, 30))
            assert replay(driver, specs, driver.store.revision) == scanned
        assert replay_beside_writes(driver, rng, specs) == scanned
    assert any(skipping_lookups)
