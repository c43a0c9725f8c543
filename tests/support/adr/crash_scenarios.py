"""Crash scenarios. Each one runs the production log code through one part of its lifecycle.

A scenario prepares a world, either empty or left behind by an earlier generation, and runs a job in it.
"""

from __future__ import annotations

import contextlib
import errno
import os
import random
import shutil
import weakref
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import Any, cast

import pytest
from raftkv_node.adr import segments
from raftkv_node.adr.durable_log import DurableLog
from raftkv_node.adr.files import SyncFailed
from raftkv_node.adr.local_disk_log import LocalDiskLog
from raftkv_node.adr.log import Log
from raftkv_node.adr.records import MARK_USER, Record, configuration, entry, hard_state, mark, snapshot
from raftkv_node.adr.ring_file import RING_SUFFIX
from raftkv_node.adr.ring_log import DrainedLog

from tests.support.adr.crash import Lab, Trace, Traced, append, at_random, enqueue, laboratory, oldest
from tests.support.adr.crash_states import (
    EMPTY,
    Allowed,
    Bounds,
    Explorer,
    Job,
    Moment,
    Start,
    State,
    Tally,
    Violation,
    allowed,
)
from tests.support.adr.harness import LOCAL_DISK, entries, until

HEADERS_BYTES = 8192
#: A ring that wraps after about three large records, and segments of about one batch.
SMALL = {"adr_size_bytes": HEADERS_BYTES + 4096, "segment_size_bytes": 1500}
WIDE = {"adr_size_bytes": HEADERS_BYTES + 10240}
#: A buffer on a local disk, with segments of about three syncs.
LOCAL = {**LOCAL_DISK, "segment_size_bytes": 10_000}
USER_MARK = 20


def drain(log: Log) -> None:
    if isinstance(log, DrainedLog):
        log.drain()


def release_entries(log: Log, trace: Trace, below_index: int) -> None:
    """Releases entries: directly with a log buffer, since tests drain manually, or by the flush thread in disk mode."""
    trace.released.append((*trace.position(), below_index))
    if isinstance(log, DrainedLog):
        log._release_below = below_index
        log._release_segments()
    else:
        log.release(below_index)
        until(lambda: not log._wake.is_set())


# --- jobs ---


def tiny_batches(log: Log, trace: Trace) -> None:
    """Batches so small that every subset of their words can be tried."""
    append(log, trace, [hard_state(1, 0xA1, 0)])
    append(log, trace, [entry(1, 1, 0, b"one")])
    append(log, trace, [entry(1, 2, 0, b"two"), hard_state(1, 0xA1, 1)])
    append(log, trace, [hard_state(2, 0, 1)])
    append(log, trace, [hard_state(2, 0xA2, 1), entry(2, 2, 0, b"won")])


def batches(log: Log, trace: Trace) -> None:
    """Elections, superseded entries, marks, rolled-back configurations, padding at the end of the ring, and a wrap."""
    append(log, trace, [hard_state(1, 0xA1, 0), configuration(1, 1, b"one"), *entries(1, 1, 2)])
    append(log, trace, [*entries(1, 3, 3, b"x" * 100), mark(USER_MARK, 1, 5, b"mark")])
    drain(log)
    append(log, trace, [entry(1, 6, 0, b"y" * 700)])
    append(log, trace, [hard_state(2, 0xA2, 2), *entries(2, 4, 2, b"two"), configuration(2, 4, b"two")])
    append(log, trace, [hard_state(3, 0xA3, 2), *entries(3, 4, 1, b"three"), configuration(1, 1, b"one")])
    drain(log)
    append(log, trace, [entry(3, 5, 0, b"z" * 1200), entry(3, 6, 0, b"w" * 900)])
    append(log, trace, [])
    drain(log)
    append(log, trace, [entry(3, 7, 0, b"v" * 700), mark(USER_MARK, 3, 7, b"again")])
    append(log, trace, entries(3, 8, 1))
    assert not isinstance(log, DrainedLog) or log.durable_lsn > log._ring.data_bytes + 1000, "it wraps"


def drains(log: Log, trace: Trace) -> None:
    """A drain, manifest write, header flip and reclaim after each batch, with new segments and repeated ring reuse."""
    append(log, trace, [hard_state(1, 0xA1, 0), *entries(1, 1, 2)])
    for turn in range(6):
        append(log, trace, [entry(1, 3 + turn, 0, b"%d" % turn * 600)])
        drain(log)
    append(log, trace, [hard_state(2, 0xA2, 8), entry(2, 8, 0, b"superseded")])
    drain(log)


def group_commits(log: Log, trace: Trace) -> None:
    """Syncs of several batches and blocks, with a segment boundary or a wrap inside, and drains while batches wait."""
    append(log, trace, [hard_state(1, 0xA1, 0), *entries(1, 1, 2)])
    for first in range(3, 12, 3):
        enqueue(log, trace, [entry(1, first, 0, b"a" * 5000)])
        drain(log)
        enqueue(log, trace, [entry(1, first + 1, 0, b"b" * 6000), hard_state(1, 0xA1, first)])
        append(log, trace, entries(1, first + 2, 1))
    assert log.stats()["ring_wraps"], "it wraps"


def releases(log: Log, trace: Trace) -> None:
    """Releases segments below an applied index, one at a time, while new segments are written (D14)."""
    append(log, trace, [hard_state(1, 0xA1, 0), configuration(1, 1, b"one")])
    for turn in range(1, 7):
        append(log, trace, [entry(1, turn, 0, b"r" * 900)])
        drain(log)
        if turn > 2:
            release_entries(log, trace, turn - 1)
    append(log, trace, [hard_state(1, 0xA1, 6)])
    drain(log)
    release_entries(log, trace, 6)


def snapshots(log: Log, trace: Trace) -> None:
    """A snapshot replaces the log twice: once while the old tail is in the ring, once when all is on disk."""
    append(log, trace, [hard_state(1, 0xA1, 0), configuration(1, 1, b"one"), *entries(1, 1, 3)])
    append(log, trace, [hard_state(2, 0xA2, 40), snapshot(2, 40), configuration(2, 30, b"from a snapshot")])
    append(log, trace, entries(2, 41, 2))
    drain(log)
    append(log, trace, [entry(2, 43, 0, b"s" * 900)])
    drain(log)
    append(log, trace, [snapshot(3, 90), hard_state(3, 0xA3, 90), configuration(3, 90, b"another")])
    drain(log)
    release_entries(log, trace, 91)
    append(log, trace, entries(3, 91, 1))


def closes(log: Log, trace: Trace) -> None:
    """A clean shutdown (D9)."""
    append(log, trace, [hard_state(3, 0xA3, 0), *entries(3, 1, 3)])
    drain(log)
    append(log, trace, [hard_state(4, 0, 2), *entries(4, 3, 1)])
    log.close()


def zeroes(log: Log, trace: Trace) -> None:
    """A clean shutdown of a ring that has wrapped. No power cut after it brings a record back (D9)."""
    wraps = group_commits if isinstance(log, LocalDiskLog) else drains
    wraps(log, trace)
    append(log, trace, [hard_state(2, 0xA2, 8), *entries(2, log.last_index + 1, 2)])
    log.close()
    (ring,) = (data for name, data in trace.disks[-1][0].after_power_cut(oldest).items() if name.endswith(RING_SUFFIX))
    assert ring is not None and not any(ring[HEADERS_BYTES:])


def retires(log: Log, trace: Trace) -> None:
    append(log, trace, [hard_state(3, 0xA3, 0), *entries(3, 1, 3)])
    drain(log)
    append(log, trace, entries(3, 4, 1, b"r" * 900))
    trace.retired = trace.position()
    log.retire()


def after_recovery(log: Log, trace: Trace) -> None:
    """The workload of a recovered member: a new term, an entry that replaces a possibly dropped one, and a drain."""
    term, _, commit = log._index.hard_state
    follows = log.last_index + 1
    append(log, trace, [hard_state(term + 1, 0xB1, commit), entry(term + 1, follows, 0, b"in its place")])
    drain(log)
    append(log, trace, [hard_state(term + 2, 0xB2, commit)])


class Watched:
    """Wraps the log under a `DurableLog`, and records its appends and releases in the trace."""

    def __init__(self, log: Log, trace: Trace) -> None:
        self._log, self._trace = log, trace

    def append(self, batch: list[Record]) -> int:
        append(self._log, self._trace, batch)
        lsn: int = self._trace.fenced[-1][1]
        return lsn

    def release(self, below_index: int) -> None:
        release_entries(self._log, self._trace, below_index)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._log, name)


def library(log: Log, trace: Trace) -> None:
    """Uses the log as a library, without hard state or configuration.

    Each release is recorded as a mark before any segment is deleted.
    """
    items = DurableLog(cast(Log, Watched(log, trace)), 1)
    items.append([b"one", b"two"])
    for turn in range(5):
        items.append(b"%d" % turn * 600)
        drain(log)
        if turn > 1:
            items.release(items.last)
    items.append(b"last")
    items.release(items.last + 1)
    assert [*items.replay()] == [], "all is released"


def library_after_recovery(log: Log, trace: Trace) -> None:
    released = log._index.mark(MARK_USER)
    items = DurableLog(cast(Log, Watched(log, trace)), released[1] if released is not None else 1)
    assert [at for at, _ in items.replay()] == [*range(items.first, items.last + 1)]
    items.append(b"in its place")
    drain(log)
    items.release(items.last)


class OneSyncFails(Traced):
    """Fails the third sync of a segment, and asserts that the same file is never synced again."""

    def __init__(self, *arguments: Any) -> None:
        super().__init__(*arguments)
        self._left = 3
        self._failed: set[int] = set()

    def fdatasync(self, fd: int) -> None:
        self._left -= 1
        if self._left == 0:
            self._failed.add(os.fstat(fd).st_ino)
            weakref.finalize(self, os.close, os.dup(fd))  # ext4 would give the inode's number to a later file.
            raise SyncFailed(errno.EIO, "Input/output error")
        self.fsync(fd)

    def fsync(self, fd: int) -> None:
        assert os.fstat(fd).st_ino not in self._failed, "a failed sync is tried again on the same file"
        super().fsync(fd)


def rewrites_a_segment(log: Log, trace: Trace) -> None:
    """A sync fails, and the segment is rewritten as a new file (D15)."""
    append(log, trace, [hard_state(1, 0xA1, 0), *entries(1, 1, 2)])
    drain(log)
    for first in (3, 6, 9):
        append(log, trace, entries(1, first, 3, b"x" * 100))
        with contextlib.suppress(SyncFailed):
            drain(log)
    append(log, trace, entries(1, 12, 1))
    drain(log)
    assert log.stats()["segment_rebuilds"] == 1


# --- worlds ---


@dataclass(frozen=True)
class Scenario:
    """A job to crash, and the history that precedes it.

    `lead` is the job of an earlier generation, and `cut` is how that generation ended: "clean", "power" or "kill".
    `then` holds the settings that change from the second generation on: log options, "ring" and "place". Entries up to
    index `committed` may be deleted.
    """

    name: str
    job: Job | None
    ring: bool = True
    lead: Job | None = None
    cut: str = ""
    then: dict[str, Any] = field(default_factory=dict)
    again: Job | None = after_recovery
    worlds: int = 1
    traced: type[Traced] = Traced
    committed: int = 0
    #: Log options that apply from the first generation on.
    options: dict[str, Any] = field(default_factory=dict)
    #: Whether recovery syncs its copy of a segment after every few records, as it does with large segments.
    copies_in_steps: bool = False


def _leave(lab: Lab, scenario: Scenario, rng: random.Random) -> Start:
    """Prepares the world in which the scenario's job starts."""
    world = lab.new()
    fresh = Allowed([EMPTY], finished=True)
    lab.traced = scenario.traced
    if scenario.lead is None:
        return Start(world, fresh)
    trace, recovered = lab.run(world, scenario.lead)
    shown = State.of(recovered)
    moment: Moment = trace.position()
    if scenario.cut != "clean":
        assert trace.opened is not None
        opened = trace.opened
        moment = rng.choice([moment for moment in trace.moments() if moment >= opened])
    choose = oldest if scenario.cut == "clean" else at_random(rng.getrandbits(32))
    power = scenario.cut != "kill"
    _change(lab, scenario.then)
    found = allowed(trace, fresh, shown, moment)
    found.released_below = max(found.released_below, scenario.committed + 1)
    return Start(lab.crash(world, trace, moment, choose, power=power), found)


def _change(lab: Lab, then: dict[str, Any]) -> None:
    options = dict(then)
    lab.ring = options.pop("ring", lab.ring)
    place = options.pop("place", None)
    if place is not None:
        lab.places.append(lab.place)
        lab.place = place
    lab.changes.update(options)


#: From the second generation on, the disk is short of space and the backend holds the entries up to this index.
COMMITTED = 6
NO_SPACE = {"spare_bytes": 1 << 60, "committed_index": lambda: COMMITTED}

SCENARIOS = (
    Scenario("batches of few words", tiny_batches),
    Scenario("batches, wraps, pads", batches),
    Scenario("drain, header flip, reclaim", drains),
    Scenario("segments released", releases),
    Scenario("snapshot installed", snapshots),
    Scenario("segment made anew", rewrites_a_segment, traced=OneSyncFails),
    Scenario("clean shutdown", closes),
    Scenario("buffer zeroed", zeroes),
    Scenario("retire", retires),
    Scenario("switch after a clean shutdown", after_recovery, lead=closes, cut="clean"),
    Scenario("recovery after a power cut", after_recovery, lead=batches, cut="power", worlds=4),
    Scenario("recovery after a kill", after_recovery, lead=batches, cut="kill", worlds=4),
    Scenario("recovery with segments released", after_recovery, lead=releases, cut="power", worlds=2),
    Scenario(
        "recovery without room", after_recovery, lead=drains, cut="power", then=NO_SPACE, worlds=4, committed=COMMITTED
    ),
    Scenario("recovery in a snapshot's install", after_recovery, lead=snapshots, cut="power", worlds=4),
    Scenario("resize, larger", after_recovery, lead=batches, cut="power", then=WIDE, worlds=2),
    Scenario(
        "resize, smaller",
        after_recovery,
        lead=drains,
        cut="power",
        then={"adr_size_bytes": HEADERS_BYTES + 3072},
        worlds=2,
    ),
    Scenario("relocation after a clean shutdown", after_recovery, lead=closes, cut="clean", then={"place": "pmem2"}),
    Scenario(
        "relocation after a power cut",
        after_recovery,
        lead=batches,
        cut="power",
        then={"place": "pmem2", **WIDE},
        worlds=2,
    ),
    Scenario("from ring to disk mode", after_recovery, lead=closes, cut="clean", then={"ring": False}),
    Scenario("disk mode, batches", batches, ring=False),
    Scenario("disk mode, segments released", releases, ring=False),
    Scenario("disk mode, snapshot installed", snapshots, ring=False),
    Scenario("disk mode, clean shutdown", closes, ring=False),
    Scenario("disk mode, retire", retires, ring=False),
    Scenario("disk mode, recovery", after_recovery, ring=False, lead=batches, cut="power", worlds=4),
    Scenario("disk mode, copy in steps", after_recovery, ring=False, lead=batches, cut="kill", copies_in_steps=True),
    Scenario(
        "disk mode, recovery without room",
        after_recovery,
        ring=False,
        lead=drains,
        cut="kill",
        then=NO_SPACE,
        worlds=4,
        committed=COMMITTED,
    ),
    Scenario("library", library, again=library_after_recovery),
    Scenario(
        "library, recovery", library_after_recovery, lead=library, cut="power", again=library_after_recovery, worlds=4
    ),
    Scenario("library in disk mode", library, ring=False, again=library_after_recovery),
    Scenario("from disk mode to ring", after_recovery, ring=False, lead=closes, cut="clean", then={"ring": True}),
    Scenario("local disk, batches", batches, options=LOCAL),
    Scenario("local disk, group commits", group_commits, options=LOCAL),
    Scenario("local disk, segments released", releases, options=LOCAL),
    Scenario("local disk, snapshot installed", snapshots, options=LOCAL),
    Scenario("local disk, clean shutdown", closes, options=LOCAL),
    Scenario("local disk, buffer zeroed", zeroes, options=LOCAL),
    Scenario("local disk, power cut", after_recovery, lead=group_commits, cut="power", worlds=4, options=LOCAL),
    Scenario("local disk, kill", after_recovery, lead=group_commits, cut="kill", worlds=4, options=LOCAL),
    Scenario(
        "from ring to local disk", after_recovery, lead=batches, cut="power", then={"place": "pmem2", **LOCAL}, worlds=2
    ),
    Scenario(
        "from local disk to disk mode", after_recovery, lead=closes, cut="clean", then={"ring": False}, options=LOCAL
    ),
)


@contextmanager
def lab_for(scenario: Scenario, seed: int) -> Iterator[Lab]:
    folder = laboratory()
    try:
        with pytest.MonkeyPatch.context() as patch:
            lab = Lab(folder, patch, scenario.ring, seed)
            lab.changes = {**SMALL, **scenario.options}
            if scenario.copies_in_steps:
                patch.setattr(segments, "READ_CHUNK_BYTES", 128)
                patch.setattr(segments, "COPY_SYNC_BYTES", 256)
            yield lab
    finally:
        shutil.rmtree(folder, ignore_errors=True)


def run(scenario: Scenario, seed: int, bounds: Bounds, worlds: int = 0, **planted: Any) -> Tally:
    """Explores a scenario in `worlds` worlds (0: the scenario's default). Violations are counted, not raised."""
    tally = Tally(scenario.name)
    count = (worlds or scenario.worlds) if scenario.lead is not None and scenario.cut != "clean" else 1
    share = Bounds(**{**vars(bounds), "seconds": bounds.seconds / count})
    for number in range(count):
        with lab_for(scenario, seed + number) as lab:
            try:
                start = _leave(lab, scenario, random.Random(seed + number))
                Explorer(lab, share, tally, seed + number, **planted).explore(start, scenario.job, scenario.again)
            except Violation as violation:
                tally.violations.append(f"seed {seed + number}: {violation}")
    return tally
