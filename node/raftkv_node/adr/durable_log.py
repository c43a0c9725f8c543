"""A durable log library for any Python program, without Raft's members, terms and snapshots.

`DurableLog` is a thin wrapper around `Log`, with the same log buffer, drain, recovery and errors. An item's position is
the index of its entry, and the term is always 1. `release` appends a mark to the log itself, so a release takes effect
immediately and survives a crash, although segments are deleted later and only as whole files. The guide is
docs/reference/log-library.md.
"""

from __future__ import annotations

import os
import secrets
import threading
import time
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from types import TracebackType
from typing import Any

from raftkv_node._engine import RingFull
from raftkv_node.adr.environment import Environment, Medium
from raftkv_node.adr.errors import LogFailed, Unusable
from raftkv_node.adr.files import Files, check_format, make_directory, read_document, write_document
from raftkv_node.adr.level import Level
from raftkv_node.adr.log import Log
from raftkv_node.adr.options import MIB, Identity, LogOptions
from raftkv_node.adr.records import MARK_USER, Record, entry, mark, record_bytes
from raftkv_node.adr.ring_directories import lock

#: File that holds the log's identity, as a checksummed document next to the manifest.
LOG_FILE = "log.json"
LOG_FORMAT = 1
#: Maximum amount that a replay reads into memory at a time. At least one item is always read.
REPLAY_CHUNK_BYTES = 1 * MIB
#: Interval at which an append is retried while the buffer is full.
FULL_RETRY_SECONDS = 0.001

_TERM = 1
_KIND = 0
_RELEASED = MARK_USER
#: Space needed in addition to the items if a batch starts a segment: the preamble, which consists of the hard state,
#: the configuration, the position mark and the release mark.
_PREAMBLE_BYTES = 4 * record_bytes(0)


class Released(LookupError):
    """The requested position was discarded by `release`."""


class DurableLog:
    """A durable, append-only sequence of byte strings at positions 1, 2, 3, ...

    All methods are thread-safe, and appends are serialized. Only one process can have a log open at a time.
    """

    def __init__(self, log: Log, released_below: int) -> None:
        self._log = log
        self._appending = threading.Lock()
        self._progress = threading.Condition()
        self._waiting: deque[tuple[int, int]] = deque()
        self._durable = self._last = log.last_index
        self._released_below = released_below
        self._capacity_bytes = log.stats().get("ring_size_bytes")
        #: Set before `close` waits for the append lock, so that an append that is waiting for space fails and releases
        #: the lock.
        self._closing = False
        self._closed = False
        log.on_durable = self._on_durable
        log.on_failed = self._on_failed

    @staticmethod
    def open(
        path: str | os.PathLike[str],
        *,
        ring: str | os.PathLike[str] | None = None,
        size_bytes: int = 64 * MIB,
        drain_to: str | os.PathLike[str] | None = None,
        minimum_durability: Level | str = Level.POWER,
        drain_interval_seconds: float = 0.1,
        drain_size_bytes: int = 8 * MIB,
        segment_size_bytes: int = 64 * MIB,
        environment: Environment | None = None,
    ) -> DurableLog:
        """Opens and recovers the log in the directory `path`, or creates a new log there.

        - `path` is created if it is missing. Its parent must exist.
        - `ring` is an existing directory on persistent memory for the log buffer. It is never created. None selects
          disk mode, in which an item is durable only after a disk flush.
        - `size_bytes` is the size of the log buffer, from 4 MiB to 100 MiB. In disk mode it limits the data that is
          waiting to be flushed.
        - `drain_to` is the directory for segments. Defaults to `wal` in `path`.
        - `minimum_durability` is the lowest acceptable durability level: `power`, `kernel` or `process`.
        - `environment` lets tests simulate a different machine.

        The following errors leave the log unchanged:

        - `Refused`: the log buffer and the disk do not belong together, or one of them is lost or damaged.
        - `DurabilityTooLow`: the storage does not provide `minimum_durability`.
        - `Owned`: another process has the log open.
        - `Unusable`: a directory or a size cannot be used.
        """
        directory, files = Path(path), Files()
        document = _document(files, directory)
        options = LogOptions(
            data_dir=directory,
            identity=Identity(
                int(document["log_id"], 16), int(document["log_id"], 16), 1, bytes.fromhex(document["disk_uuid"])
            ),
            adr_path=None if ring is None else Path(ring),
            adr_size_bytes=size_bytes,
            drain_dir=None if drain_to is None else Path(drain_to),
            drain_interval_seconds=drain_interval_seconds,
            drain_size_bytes=drain_size_bytes,
            minimum_durability=_level(minimum_durability),
            segment_size_bytes=segment_size_bytes,
            # Items are read on demand by `replay`, so none are loaded here.
            recovered_entries_bytes=0,
            identity_files=frozenset({LOG_FILE}),
            begun=document["begun"],
            environment=environment if environment is not None else Environment(),
        )
        log, recovered = Log.open(options)
        if not document["begun"]:
            # From now on, missing log files mean a lost log rather than a new one. This must be recorded before the
            # first item is appended.
            write_document(files, directory / LOG_FILE, {**document, "begun": True})
        released = recovered.marks.get(_RELEASED)
        return DurableLog(log, released.index if released is not None else 1)

    # --- appending ---

    def append(self, data: bytes | Sequence[bytes], timeout_seconds: float | None = None) -> int:
        """Appends one item, or several as one batch, and returns the position of the last item.

        With a log buffer, the items are durable on return. In disk mode they are durable once `wait` has returned for
        that position. A batch costs one fence, or shares one flush, and is acknowledged as a whole. A crash during the
        append may preserve a prefix of the batch. While the buffer is full, the call blocks until the drain frees
        space.

        Raises TypeError if an item is not bytes, ValueError if the batch is too large for the buffer, and TimeoutError
        if no space became free in time. Nothing is appended in these cases. Raises `LogFailed` if the log has failed or
        is closed, including during the wait. The log must then be reopened.
        """
        items = [data] if isinstance(data, bytes) else list(data)
        if not all(isinstance(item, bytes) for item in items):
            raise TypeError("items must be bytes: encode them before appending")
        with self._appending:
            first = self._log.last_index + 1
            batch = [entry(_TERM, first + n, _KIND, item) for n, item in enumerate(items)]
            self._append(batch, timeout_seconds)
            return self._last

    def _append(self, batch: list[Record], timeout_seconds: float | None) -> int:
        self._check_size(batch)
        deadline = None if timeout_seconds is None else time.monotonic() + timeout_seconds
        while True:
            try:
                lsn = self._log.append(batch)
                break
            except RingFull as error:
                if self._closing:
                    raise LogFailed(
                        "the log was closed while the append was waiting for space: nothing was appended"
                    ) from error
                if deadline is not None and time.monotonic() >= deadline:
                    raise TimeoutError(f"the log buffer was still full after {timeout_seconds} s: {error}") from error
                time.sleep(FULL_RETRY_SECONDS)
        with self._progress:
            self._last = self._log.last_index
            if self._log.durable_lsn >= lsn:
                self._durable = self._last
                self._waiting.clear()
                self._progress.notify_all()
            else:
                self._waiting.append((lsn, self._last))
        return lsn

    def _check_size(self, batch: list[Record]) -> None:
        """Raises ValueError if the batch might not fit even into an empty log buffer, and so could wait forever."""
        capacity = self._capacity_bytes
        if capacity is None:
            return
        sizes = [record_bytes(len(record[-1])) for record in batch]
        # Records never wrap around, so the largest record may leave a gap of its own size at the end of the ring.
        needed = sum(sizes) + max(sizes, default=0) + _PREAMBLE_BYTES
        if needed > capacity:
            raise ValueError(
                f"the batch needs {needed} bytes, but the log buffer holds only {capacity}: append it in parts"
            )

    def wait(self, position: int, timeout_seconds: float | None = None) -> None:
        """Blocks until the item at `position` and all earlier items are durable.

        With a log buffer, it returns immediately. Raises ValueError if nothing was appended at `position`, and
        TimeoutError if the item is not durable in time. Raises `LogFailed` if the log fails or is closed first, in
        which case the item may or may not be durable.
        """
        if not 0 <= position <= self._last:
            raise ValueError(f"position {position} does not exist: the log ends at {self._last}")
        self._wait(lambda: self._durable >= position, f"position {position}", timeout_seconds)

    def _wait(self, done: Callable[[], bool], what: str, timeout_seconds: float | None) -> None:
        with self._progress:
            self._progress.wait_for(lambda: done() or self._stopped, timeout_seconds)
            if done():
                return
        if self._stopped:
            raise LogFailed(
                f"the log failed or was closed before {what} was known to be durable ({self._log.failed or 'closed'})"
            )
        raise TimeoutError(f"{what} is not durable after {timeout_seconds} s")

    @property
    def _stopped(self) -> bool:
        return self._closed or self._log.failed is not None

    def _on_durable(self, lsn: int) -> None:
        with self._progress:
            while self._waiting and self._waiting[0][0] <= lsn:
                self._durable = self._waiting.popleft()[1]
            self._progress.notify_all()

    def _on_failed(self, _: Exception) -> None:
        with self._progress:
            self._progress.notify_all()

    # --- reading ---

    def replay(self, from_: int | None = None) -> Iterator[tuple[int, bytes]]:
        """Returns an iterator of (position, item), from `from_` to the last item that is durable at the call.

        If `from_` is None, the replay starts at the first item. The iterator holds about 1 MiB, or one item, in memory
        at a time. Appends may continue concurrently. Raises `Released` if `from_`, or the next position to be read, has
        been released. Raises `LogFailed` if the data on disk is damaged or the log was closed.
        """
        with self._progress:
            self._check_open()
            end = self._durable
        position = self.first if from_ is None else from_
        if position < self.first:
            raise Released(f"position {position} was released: the log begins at {self.first}")
        return self._replay(position, end)

    def _replay(self, position: int, end: int) -> Iterator[tuple[int, bytes]]:
        while position <= end:
            self._check_open()
            found = self._log.read_entries(position, end + 1, REPLAY_CHUNK_BYTES)
            if not found:
                raise Released(f"position {position} was released: the log begins at {self.first}")
            for item in found:
                yield item.index, item.payload
            position = found[-1].index + 1

    def _check_open(self) -> None:
        if self._closed:
            raise LogFailed("the log is closed")

    @property
    def first(self) -> int:
        """The first position that can be replayed, or `last` + 1 if there is none."""
        return max(self._log.first_index, self._released_below)

    @property
    def last(self) -> int:
        """The position of the last appended item, or 0 if nothing was ever appended."""
        return self._last

    @property
    def durable(self) -> int:
        """The last position that is durable."""
        return self._durable

    # --- releasing ---

    def release(self, below: int) -> None:
        """Discards all items before the position `below`. They are no longer replayed, and their space is freed later.

        Raises ValueError if `below` is greater than `last` + 1, and `LogFailed` if the log has failed or is closed.
        """
        with self._appending:
            if below > self._last + 1:
                raise ValueError(f"cannot release positions that were not appended: the log ends at {self._last}")
            if below <= self._released_below:
                return
            lsn = self._append([mark(_RELEASED, _TERM, below)], None)
        self._wait(lambda: self._log.durable_lsn >= lsn, "the release", None)
        self._released_below = max(self._released_below, below)
        self._log.release(below)

    # --- status and closing ---

    @property
    def level(self) -> Level:
        """The durability level, which names the failures that a durable item survives: `power`, `kernel` or
        `process`."""
        return self._log.level

    @property
    def medium(self) -> Medium:
        return self._log.medium

    @property
    def alarms(self) -> dict[str, str]:
        """Messages of the active alarms by name, for example for a full or stalled disk.

        An alarm may clear by itself, and does not put durable items at risk.
        """
        return self._log.alarms()

    def stats(self) -> dict[str, int]:
        """Returns the log's counters and gauges. Each name includes its unit."""
        return self._log.stats()

    def close(self) -> None:
        """Drains the log, marks it clean and closes it. A second call does nothing.

        Raises `LogFailed` if the log could not be marked clean. Its files are then in the same state as after a crash.
        A call to `append` or `release` that is waiting for space raises `LogFailed` and appends nothing.
        """
        self._closing = True
        with self._appending:
            if self._closed:
                return
            try:
                self._log.close()
            finally:
                with self._progress:
                    if self._log.failed is None:
                        self._durable = self._last
                    self._closed = True
                    self._progress.notify_all()

    def __enter__(self) -> DurableLog:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()


def _level(level: Level | str) -> Level:
    try:
        return Level(level)
    except ValueError as error:
        raise ValueError(f"unknown durability level {level!r}: use one of {', '.join(Level)}") from error


def _document(files: Files, directory: Path) -> dict[str, Any]:
    """Returns the identity document of the log in `directory`, and creates it if the directory is empty."""
    try:
        make_directory(files, directory)
        document = read_document(directory / LOG_FILE)
        if document is None:
            document = _new_document(files, directory)
        check_format(directory / LOG_FILE, document, LOG_FORMAT)
    except ValueError as error:
        raise Unusable(f"{directory / LOG_FILE} is damaged: {error}") from error
    except OSError as error:
        raise Unusable(f"the log cannot use {directory}: {error.strerror or error}") from error
    return document


def _new_document(files: Files, directory: Path) -> dict[str, Any]:
    """Creates the identity document in an empty directory, or returns the one that another process just created.

    The directory is locked, so that of two processes that find it empty, the second cannot overwrite the IDs of the
    first.
    """
    held = lock(directory, "log")
    try:
        document = read_document(directory / LOG_FILE)
        if document is not None:
            return document
        others = [path.name for path in directory.iterdir() if path.name not in ("lost+found", LOG_FILE + ".tmp")]
        if others:
            raise Unusable(
                f"{directory} holds no log and is not empty (it contains {sorted(others)[0]}): use an empty directory"
            )
        document = {
            "format": LOG_FORMAT,
            "log_id": f"{secrets.randbits(63) + 1:016x}",
            "disk_uuid": secrets.token_hex(16),
            "begun": False,
        }
        write_document(files, directory / LOG_FILE, document)
        return document
    finally:
        os.close(held)
