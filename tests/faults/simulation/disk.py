"""A member's simulated disk and persistent memory: real files, and a model of their state after a power cut.

The log's production code works on real files under one directory. Each operation of its `Files` and each append to its
log buffer is a crash point. There are two kinds of crash:

- **The process dies.** Files are unchanged. After a crash inside a ring operation, the ring holds the stores made so
  far. Nothing becomes durable, so a later power cut may still lose unsynced writes and unfenced words.
- **The power is cut.** Each unsynced write, file name and file length, and each unfenced word of a ring, survives or is
  lost independently. This includes earlier generations. The files are rewritten as one possible result.

The models come from the log's own crash tests: a disk that loses unsynced sectors and names, and a recorder of the
ring's stores, flushes and fences. The store and snapshot directories are excluded. LMDB syncs within its commit (D13),
so it has no unsynced data between two calls of the simulation.
"""

from __future__ import annotations

import os
import random
import shutil
from collections.abc import Callable
from pathlib import Path
from typing import Any, NamedTuple

from raftkv_node._engine import Ring
from raftkv_node.adr.files import Files, decode_document
from raftkv_node.adr.manifest import MANIFEST_FILE
from raftkv_node.adr.segments import REBUILT_SUFFIX, SEGMENT_HEADER_BYTES, SEGMENT_SUFFIX
from raftkv_node.server.datadir import dispute
from raftkv_node.store.backend import install

from tests.faults.simulation.checks import Violation
from tests.faults.simulation.node import CrashError
from tests.support.adr.crash import Choice, Disk, Trace, Traced, newest, oldest, ring_image
from tests.support.adr.invariants import DRAIN_NEVER_PASSES_DURABLE

BACKEND = "data/backend"


SNAPSHOTS = tuple(f"data/{name}" for name in (install.PARTIAL, install.COMPLETE, install.REPLACED))


DISPUTE = (f"data/{dispute.FILE_NAME}", f"data/{dispute.REPLACE_FILE}")
"""Replaced atomically and outside the model, like a commit of the store."""


def _is_backend(name: str) -> bool:
    return any(name == one or name.startswith(one + "/") for one in (BACKEND, *DISPUTE, *SNAPSHOTS))


class SimFiles(Traced):
    """The log's file operations in one generation. Each operation is a crash point."""

    def __init__(self, place: MemberDirectory) -> None:
        self._place = place
        self._segments: dict[int, int] = {}
        """Start LSNs of the open segments, including those that are being written next to a suspect segment."""
        self._records_to: dict[int, int] = {}
        """The end offset of the records in each open segment, excluding zero padding."""
        super().__init__(place.folder, place.disk, Trace())

    def _done(self, what: str) -> None:
        self._place.crash_point(f"after {what.split(maxsplit=1)[0]}")

    def _opened(self, fd: int, path: Path) -> int:
        self._segments.pop(fd, None)
        self._records_to.pop(fd, None)
        if path.name.endswith((SEGMENT_SUFFIX, REBUILT_SUFFIX)):
            self._segments[fd] = int(path.name.partition("-")[0], 16)
        return fd

    def create(self, path: Path) -> int:
        return self._opened(super().create(path), path)

    def open(self, path: Path) -> int:
        return self._opened(super().open(path), path)

    def rename(self, source: Path, target: Path) -> None:
        if _is_backend(self._name(source)):
            Files().rename(source, target)
            self._done(f"swap {target.name}")
        else:
            if target.name == MANIFEST_FILE:
                self._place.drained(decode_document(source.read_bytes())["drained_lsn"])
            super().rename(source, target)

    def pwrite(self, fd: int, data: bytes | memoryview, offset: int) -> None:
        zeros = bytes(data).count(0) == len(data)
        if fd in self._segments and not zeros:
            end = offset + len(data)
            self._records_to[fd] = max(self._records_to.get(fd, 0), end)
            self._place.copied(self._segments[fd] + end - SEGMENT_HEADER_BYTES)
        super().pwrite(fd, data, offset)
        if fd in self._segments and offset:
            self._place.crash_point("after zeros" if zeros else "after records")
        elif fd in self._buffers:
            self._place.crash_point("after records")

    def fsync(self, fd: int) -> None:
        if fd in self._segments:
            # The size gives the end only for a finished file, because zeros are written ahead of the records.
            end = self._segments[fd] + self._records_to.get(fd, os.fstat(fd).st_size) - SEGMENT_HEADER_BYTES
            self._place.synced_lsn = max(self._place.synced_lsn, end)
        super().fsync(fd)

    fdatasync = fsync


class SimRing:
    """A ring whose appends and headers may be cut off between any two of their stores, flushes and fences."""

    def __init__(self, place: MemberDirectory, path: str, *arguments: Any) -> None:
        self._place = place
        self._ring = Ring(path, *arguments)
        self._recording = self._ring.record()
        self._name = str(Path(path).relative_to(place.folder))
        place.mapped(self._name, self._recording, self._ring.durable_lsn)

    def append(self, records: Any, index: Any) -> tuple[int, int]:
        before = len(self._recording)
        start, end = self._ring.append(records, index)
        self._place.durable_lsn = end
        self._place.crash_point_in_ring("in ring append", before)
        self._place.last_batch = Batch(self._name, start, end, self._ring.data_bytes)
        return start, end

    def store_header(self, copy: int, header: bytes) -> None:
        before = len(self._recording)
        self._ring.store_header(copy, header)
        self._place.crash_point_in_ring("in ring header", before)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._ring, name)


class Batch(NamedTuple):
    """The last batch that was fenced in a ring. Each of its records implies that everything before it is durable."""

    ring: str
    start_lsn: int
    end_lsn: int
    data_bytes: int
    """The size of the ring's data area."""


class MemberDirectory:
    """One member's directory, across restarts."""

    def __init__(self, folder: Path, reach: Callable[[str], None], rng: random.Random) -> None:
        self.folder = folder
        self.crash_point = reach
        self._rng = rng
        (folder / "data").mkdir(parents=True)
        (folder / "pmem").mkdir()
        self.keep = {"data", "pmem"}
        self.disk = self.as_synced()
        self._uncertain: dict[str, tuple[Any, int]] = {}
        self._mapped: tuple[str, Any] | None = None
        self._cut_at: int | None = None
        self.durable_lsn: int | None = None
        """The LSN below which this generation's ring is fenced, or None if no ring is mapped yet."""
        self.synced_lsn = 0
        """Everything below is in segments that were synced."""
        self.last_batch: Batch | None = None
        self._flips: dict[str, list[tuple[int, int]]] = {}
        """Bits that have flipped in rings, by offset and mask: a power cut does not flip them back."""

    def as_synced(self) -> Disk:
        """The directory's current contents, treated as fully synced."""
        disk = Disk.of(self.folder)
        for names in (disk.current, disk.certain):
            for name in [name for name in names if _is_backend(name)]:
                del names[name]
        return disk

    # -- while it lives ------------------------------------------------------------------------------------------------

    def mapped(self, name: str, recording: Any, lsn: int) -> None:
        """Records that a generation has mapped its ring, which starts at the given LSN."""
        self._mapped = (name, recording)
        self.durable_lsn, self.last_batch = lsn, None

    def copied(self, end_lsn: int) -> None:
        """Checks that only records that are fenced in the ring are copied to a segment (D6)."""
        if self.durable_lsn is not None and end_lsn > self.durable_lsn:
            raise Violation(
                DRAIN_NEVER_PASSES_DURABLE, f"a segment is written up to LSN {end_lsn}, durable is {self.durable_lsn}"
            )

    def drained(self, drained_lsn: int) -> None:
        """Segments must be synced up to the drained position that a manifest records."""
        if drained_lsn > self.synced_lsn:
            raise Violation(
                DRAIN_NEVER_PASSES_DURABLE,
                f"a manifest says {drained_lsn}, segments are synced up to {self.synced_lsn}",
            )

    def crash_point_in_ring(self, point: str, before: int) -> None:
        """A crash point inside a ring operation."""
        try:
            self.crash_point(point)
        except CrashError:
            assert self._mapped is not None
            self._cut_at = self._rng.randint(before, len(self._mapped[1]))
            raise

    # -- while it is down ----------------------------------------------------------------------------------------------

    def forget(self, place: str) -> None:
        """A file system is replaced by an empty one."""
        for names in (self.disk.current, self.disk.certain):
            for name in [name for name in names if name.startswith(place + "/")]:
                del names[name]
        self._uncertain = {name: found for name, found in self._uncertain.items() if not name.startswith(place + "/")}
        shutil.rmtree(self.folder / place)
        (self.folder / place).mkdir()

    def restored(self, place: str) -> None:
        """Records that a file system's files were replaced. All new files are durable."""
        here = Disk.of(self.folder / place)
        for name, number in here.current.items():
            if not _is_backend(f"{place}/{name}"):
                new = None if number is None else self.disk.following
                if number is not None:
                    self.disk.inodes[self.disk.following] = here.inodes[number]
                    self.disk.following += 1
                self.disk.current[f"{place}/{name}"] = self.disk.certain[f"{place}/{name}"] = new

    def flip(self, path: Path, offset: int, mask: int) -> None:
        """Flips a bit in both the durable and the unsynced contents of a file."""
        data = bytearray(path.read_bytes())
        data[offset] ^= mask
        self.rewrite(path, bytes(data))
        self._flips.setdefault(str(path.relative_to(self.folder)), []).append((offset, mask))

    def rewrite(self, path: Path, data: bytes) -> None:
        """Changes the bytes that the medium returns."""
        path.write_bytes(data)
        number = self.disk.current.get(str(path.relative_to(self.folder)))
        if number is not None:
            self.disk.inodes[number].certain = self.disk.inodes[number].current = data

    # -- its ends ------------------------------------------------------------------------------------------------------

    def died(self, power: bool) -> None:
        """Handles a crash, which closes the log without a clean mark. With `power`, unsynced data may be lost."""
        if self._mapped is not None:
            name, recording = self._mapped
            at = len(recording) if self._cut_at is None else self._cut_at
            self._uncertain[name] = (recording, at)
            if self._cut_at is not None and (self.folder / name).exists():
                (self.folder / name).write_bytes(ring_image(recording, at, newest))
        self._mapped, self._cut_at, self.durable_lsn = None, None, None
        if power:
            self._lay_out(self._choice())
            self.disk, self._uncertain, self._flips = self.as_synced(), {}, {}
        names = self.disk.certain.keys() | self.disk.current.keys()
        self._uncertain = {name: found for name, found in self._uncertain.items() if name in names}

    def _choice(self) -> Choice:
        rng = self._rng
        style = rng.random()
        if style < 0.1:
            return oldest
        if style < 0.2:
            return newest
        # Often keep nearly everything, because a hole followed by complete records is the interesting case.
        keep = rng.choice((0.2, 0.5, 0.9, 0.97, 0.99))
        return lambda count: rng.randint(1, count) if rng.random() < keep else 0

    def _lay_out(self, choose: Choice) -> None:
        state = self.disk.after_power_cut(choose)
        for name, (recording, at) in self._uncertain.items():
            if state.get(name) is not None:
                image = bytearray(ring_image(recording, at, choose))
                for offset, mask in self._flips.get(name, ()):
                    image[offset] ^= mask
                state[name] = bytes(image)
        for path in sorted(self.folder.rglob("*"), reverse=True):
            name = str(path.relative_to(self.folder))
            if not _is_backend(name) and name not in self.keep:
                shutil.rmtree(path) if path.is_dir() else path.unlink()
        for name, data in sorted(state.items()):
            path = self.folder / name
            if data is None:
                path.mkdir(exist_ok=True)
            else:
                path.write_bytes(data)
