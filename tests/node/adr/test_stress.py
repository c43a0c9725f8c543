"""An appender, the background thread and readers run concurrently on tiny log buffers and segments.

The seed of a round determines sizes, operations, disk faults and the points where threads yield the GIL. The OS
schedules the threads, so a seed may not reproduce a failure. STRESS_SEED=N sets the seed of the first round.
"""

from __future__ import annotations

import errno
import os
import random
import sys
import threading
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any, cast

import pytest
from raftkv_node._engine import Ring, RingFull
from raftkv_node.adr.files import Files, SyncFailed
from raftkv_node.adr.log import Log
from raftkv_node.adr.records import Record, configuration, entry, hard_state
from raftkv_node.adr.ring_file import DATA_OFFSET_BYTES
from raftkv_node.adr.ring_log import RingLog

from tests.support.adr.harness import KIB, Member
from tests.support.fixed_seeds import choose_seed

ROUNDS = 6
BATCHES = 400
READERS = 2
TIMEOUT_SECONDS = 20.0
SWITCH_SECONDS = 1e-6
#: Probability that a thread yields the GIL at a call to the ring or the disk.
YIELD_PROBABILITY = 0.3
DISK_FULL_PROBABILITY = 0.01
SYNCS_FOR_A_FAILURE = 150


class Pauses:
    """Yields the GIL at random. Any thread may call it."""

    def __init__(self, seed: int) -> None:
        self._rng = random.Random(seed)

    def here(self) -> None:
        if self._rng.random() < YIELD_PROBABILITY:
            time.sleep(self._rng.choice((0.0, 0.0, 1e-5, 2e-4)))


class PausingRing:
    """A ring that may yield to another thread after each call."""

    def __init__(self, ring: Ring, pauses: Pauses) -> None:
        self._ring, self._pauses = ring, pauses

    def __getattr__(self, name: str) -> Any:
        found = getattr(self._ring, name)
        if not callable(found):
            return found

        def call(*words: Any) -> Any:
            try:
                return found(*words)
            finally:
                self._pauses.here()

        return call


class PausingDisk(Files):
    """A slow disk. While `fails` is set it is sometimes full, and a sync fails too rarely to fail the log."""

    def __init__(self, pauses: Pauses, seed: int) -> None:
        self._pauses, self._rng, self.fails = pauses, random.Random(seed), False
        self._syncs = 0

    def pwrite(self, fd: int, data: bytes | memoryview, offset: int) -> None:
        self._pauses.here()
        if self.fails and self._rng.random() < DISK_FULL_PROBABILITY:
            raise OSError(errno.ENOSPC, "No space left on device")
        super().pwrite(fd, data, offset)

    def fdatasync(self, fd: int) -> None:
        self._pauses.here()
        self._syncs += 1
        if self.fails and self._syncs % SYNCS_FOR_A_FAILURE == 0:
            raise SyncFailed(errno.EIO, "Input/output error")
        super().fdatasync(fd)


def payload(term: int, index: int) -> bytes:
    """Returns a payload derived from term and index, so that readers can detect a wrong payload."""
    return b"%d-%d." % (term, index) * (1 + (term * 7 + index) % 40)


class Round:
    """One log shared by all threads. Entries up to index `settled` are never overwritten."""

    def __init__(self, member: Member, seed: int) -> None:
        self.member, self.rng, self.seed = member, random.Random(seed), seed
        self.model: dict[int, int] = {}
        self.settled = self.released = self.reads = 0
        self.stop = threading.Event()
        self.errors: list[BaseException] = []
        self.pauses = Pauses(seed + 1)
        self.disk = PausingDisk(self.pauses, seed + 2)

    def open(self) -> Log:
        rng = self.rng
        data_bytes = rng.choice((4 * KIB, 8 * KIB, 16 * KIB))
        log, _ = Log.open(
            self.member.options(
                adr_size_bytes=DATA_OFFSET_BYTES + data_bytes,
                segment_size_bytes=rng.choice((256, 512, KIB, 3 * KIB)),
                drain_size_bytes=rng.choice((64, 512, data_bytes // 2)),
                drain_interval_seconds=0.001,
                files=self.disk,
            )
        )
        if isinstance(log, RingLog):
            log._ring = cast(Ring, PausingRing(log._ring, self.pauses))
            # Only with a log buffer, because a failed sync is fatal in disk mode.
            self.disk.fails = True
        return log

    def run(self) -> None:
        log = self.open()
        readers = [threading.Thread(target=self._read, args=(log, self.seed + 10 + n)) for n in range(READERS)]
        for thread in readers:
            thread.start()
        try:
            self._append(log)
        finally:
            self.stop.set()
            for thread in readers:
                thread.join()
        if self.errors:
            raise self.errors[0]
        assert log.failed is None
        self.disk.fails = False
        log.close(clean=self.rng.random() < 0.5)
        self._check_next_opening()

    # --- the threads ---

    def _batch(self) -> list[Record]:
        """Returns entries that sometimes replace the tail with a higher term, like those of a new leader."""
        rng, last = self.rng, max(self.model, default=0)
        term = max(self.model.values(), default=1)
        first, batch = last + 1, []
        if rng.random() < 0.1 and last > self.settled:
            first, term = rng.randint(self.settled + 1, last), term + 1
            batch.append(hard_state(term, 1, self.settled))
        if rng.random() < 0.1:
            batch.append(configuration(term, first, b"c" * rng.randrange(200)))
        indexes = range(first, first + rng.randint(1, 4))
        batch += [entry(term, index, 0, payload(term, index)) for index in indexes]
        self.model = {index: of for index, of in self.model.items() if index < first} | dict.fromkeys(indexes, term)
        return batch

    def _append(self, log: Log) -> None:
        rng = self.rng
        log.append([hard_state(1, 1, 0), configuration(1, 0, b"c")])
        for _ in range(BATCHES):
            batch, end = self._batch(), time.monotonic() + TIMEOUT_SECONDS
            while True:
                try:
                    lsn = log.append(batch)
                    break
                except RingFull:
                    assert time.monotonic() < end, "the drain makes no progress"
                    time.sleep(1e-4)
            if rng.random() < 0.5 and log.durable_lsn >= lsn:
                self.settled = max(self.settled, max(self.model) - rng.randrange(4))
            if rng.random() < 0.05:
                self.released = max(self.released, rng.randint(0, self.settled))
                log.release(self.released)
            if self.errors:
                return

    def _read(self, log: Log, seed: int) -> None:
        rng = random.Random(seed)
        try:
            while not self.stop.is_set():
                settled = self.settled
                lo = rng.randint(max(1, log.first_index), max(1, log.first_index, log.last_index))
                found = log.read_entries(lo, lo + rng.randint(1, 60), rng.choice((1, 2000, 1 << 20)))
                assert [item.index for item in found] == [*range(lo, lo + len(found))]
                assert all(item.payload == payload(item.term, item.index) for item in found)
                assert found or lo > settled or lo < log.first_index, f"entry {lo} is not to be read"
                self.reads += 1
                self.pauses.here()
        except BaseException as error:
            self.errors.append(error)

    def _check_next_opening(self) -> None:
        log, recovered = self.member.open()
        log.close(clean=False)
        assert recovered.first_index <= self.released + 1
        got = {item.index: (item.term, item.payload) for item in recovered.entries}
        wanted = {index: (term, payload(term, index)) for index, term in self.model.items()}
        # In disk mode the last entries may not have been durable.
        last = recovered.last_index if not self.member.ring else max(wanted)
        assert last >= self.settled
        assert got == {index: wanted[index] for index in range(recovered.first_index, last + 1)}


@pytest.fixture(autouse=True)
def eager_switches() -> Iterator[None]:
    before = sys.getswitchinterval()
    sys.setswitchinterval(SWITCH_SECONDS)
    yield
    sys.setswitchinterval(before)


@pytest.mark.slow
def test_concurrent_appends_drains_reads_and_compactions_keep_entries_intact(either: Member) -> None:
    first = int(os.environ.get("STRESS_SEED") or choose_seed())
    for seed in range(first, first + ROUNDS):
        print("STRESS_SEED", seed)
        member = Member(Path(f"{either.folder}/{seed}"), either.machine, ring=either.ring).make()
        test = Round(member, seed)
        try:
            test.run()
        except BaseException as error:
            raise AssertionError(f"STRESS_SEED={seed}: {error!r}") from error
        assert test.reads > 10
