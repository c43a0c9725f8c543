"""A ring in an ordinary file on a local disk, written with pwrite and fdatasync (decision 11).

The file has the same format as a ring in persistent memory, and the same code recovers it. It is written differently:

- `enqueue` only encodes a batch. `sync` writes all queued batches and makes them durable with one fdatasync.
- A disk may destroy a whole block if power fails while the block is written. Each sync therefore ends with a pad record
  that fills its last block, so that no block with an undrained, acknowledged record is ever written again (D18).
- The file is never mapped. A store to a mapped page can block while the kernel writes that page back.

Any failed write or sync is fatal, because the kernel may have dropped the pages (D15).
"""

from __future__ import annotations

import mmap
import os
import threading
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from raftkv_node._engine import LogCorrupt, LogIndex, RingFull, log_encode, log_scan
from raftkv_node.adr.errors import LogFailed
from raftkv_node.adr.files import Files
from raftkv_node.adr.records import Record, encode_pad, encoded_bytes
from raftkv_node.adr.ring_file import DATA_OFFSET_BYTES, HEADER_PAGE_BYTES
from raftkv_node.adr.segments import Generation

#: The unit that a write may tear. It is the usual page size, and the largest sector size of common disks.
BLOCK_BYTES: Final = 4096
_COPY_ON_WRITE_FILE_SYSTEMS: Final = frozenset({"btrfs", "zfs"})


def rewrite_risk(directory: Path, file_system: str) -> str:
    """Returns why a sync in `directory` may write acknowledged records again (D18), or "" if it does not."""
    unit_bytes = max(os.statvfs(directory).f_frsize, mmap.PAGESIZE)
    if unit_bytes <= BLOCK_BYTES or file_system in _COPY_ON_WRITE_FILE_SYSTEMS:
        return ""
    return (
        f"{directory} ({file_system}) is written in units of {unit_bytes} bytes, so a sync may rewrite earlier "
        f"records: use file system blocks and memory pages of {BLOCK_BYTES} bytes, or a disk with power-loss protection"
    )


def block_end(lsn: int) -> int:
    """Returns `lsn` rounded up to a block boundary."""
    return -(-lsn // BLOCK_BYTES) * BLOCK_BYTES


class LocalDiskRing:
    """A ring on a local disk that is open for writing, for one generation.

    One thread enqueues, one thread syncs, and one thread drains. No lock is held during I/O.
    """

    def __init__(self, files: Files, path: Path, size_bytes: int, generation: Generation, start_lsn: int) -> None:
        """Opens the file at `path`, which must be complete and zeroed after its headers."""
        assert size_bytes % BLOCK_BYTES == 0, "a block boundary of the log must be a block boundary of the file"
        self._files = files
        self._path = path
        self._generation, self._seed = generation.number, generation.seed
        self.data_bytes = size_bytes - DATA_OFFSET_BYTES
        #: Held while `end_lsn` and the queue change. The caller of `enqueue` holds it.
        self.lock = threading.Lock()
        #: The end of the queued records. `reclaimed_lsn` <= `durable_lsn` <= `end_lsn`.
        self.end_lsn = start_lsn
        self.durable_lsn = start_lsn
        self.reclaimed_lsn = start_lsn
        #: Number of syncs so far, including those for header writes.
        self.fences = 0
        self._queue: list[bytes] = []
        self._failure: LogFailed | None = None
        # Linux reports a write error once per open file. With one descriptor, a header's sync could consume the error
        # that belongs to a concurrent sync of records, which would then succeed.
        self._records_fd = files.open(path)
        try:
            self._header_fd = files.open(path)
        except OSError:
            files.close(self._records_fd)
            raise
        # Linux caches the zeros in folios of up to a megabyte. Each sync of one block would process a whole folio.
        files.uncache(self._records_fd, size_bytes)

    @property
    def used_bytes(self) -> int:
        """The size of the blocks that hold queued or undrained records."""
        return self._held_bytes(self.end_lsn)

    def _held_bytes(self, end_lsn: int) -> int:
        return block_end(end_lsn) - self.reclaimed_lsn // BLOCK_BYTES * BLOCK_BYTES

    def enqueue(self, batch: Sequence[Record], index: LogIndex) -> int:
        """Encodes and queues a batch, adds it to `index`, and returns its end LSN. The caller must hold `lock`.

        A batch never wraps around. Raises `RingFull` if it does not fit, and ValueError if it cannot follow the log or
        has a record that is too large. Nothing is queued in either case.
        """
        sizes = [encoded_bytes(record) for record in batch]
        size_bytes, data_bytes, start = sum(sizes), self.data_bytes, self.end_lsn
        if size_bytes > data_bytes // 2 and max(sizes) > data_bytes // 2:
            raise ValueError(
                f"a record of {max(sizes)} bytes is larger than half of the log buffer ({data_bytes} bytes)"
            )
        left = data_bytes - start % data_bytes
        pad_bytes = left if size_bytes > left else 0
        end = start + pad_bytes + size_bytes
        held = self._held_bytes(end)
        if held > data_bytes:
            raise RingFull(f"the log buffer of {data_bytes} bytes would hold {held} bytes not yet on disk")
        data = log_encode(batch, start + pad_bytes, self.durable_lsn, self._generation, self._seed, index)
        if pad_bytes:
            self._queue.append(self._pad(start, pad_bytes))
        self._queue.append(data)
        self.end_lsn = end
        return end

    def _pad(self, lsn: int, size_bytes: int) -> bytes:
        return encode_pad(size_bytes, lsn, self.durable_lsn, self._generation, self._seed)

    def sync(self) -> bool:
        """Makes all queued batches durable with one fdatasync. Returns False if nothing was queued.

        Raises `LogFailed` if this or any earlier write or sync has failed.
        """
        with self.lock:
            start, records_end = self.durable_lsn, self.end_lsn
            if start == records_end:
                return False
            taken, self._queue = self._queue, []
            end = self.end_lsn = block_end(records_end)
        if end > records_end:
            taken.append(self._pad(records_end, end - records_end))
        data = memoryview(b"".join(taken))
        offset = start % self.data_bytes
        left = self.data_bytes - offset
        self._write(self._records_fd, (DATA_OFFSET_BYTES + offset, data[:left]), (DATA_OFFSET_BYTES, data[left:]))
        self.durable_lsn = end
        return True

    def store_header(self, copy: int, header: bytes) -> None:
        """Writes and syncs one header copy (0 or 1), which has a block of its own. Raises `LogFailed` on error."""
        self._write(self._header_fd, (copy * HEADER_PAGE_BYTES, memoryview(header.ljust(HEADER_PAGE_BYTES, b"\0"))))

    def _write(self, fd: int, *pieces: tuple[int, memoryview]) -> None:
        """Writes each (file offset, data) and syncs the file."""
        if self._failure is not None:
            raise self._failure
        try:
            for offset, data in pieces:
                if data:
                    self._files.pwrite(fd, data, offset)
            self._files.fdatasync(fd)
        except OSError as error:
            self._failure = LogFailed(
                f"the log buffer {self._path} cannot be written: {error.strerror}; check its disk, and start the "
                "member again"
            )
            raise self._failure from error
        self.fences += 1

    def copy_out(self, lo: int, hi: int, max_bytes: int) -> bytes:
        """Returns complete, valid records from `lo` up to at most `hi`, for the drain to write to a segment.

        The result has at most `max_bytes`, or less than twice the size of the first record. Raises `LogCorrupt` if no
        valid record starts at `lo`.
        """
        while True:
            data = self.read_raw(lo, min(hi, lo + max_bytes))
            end = log_scan(data, lo, self._generation, self._seed)[0]
            if end > lo:
                return data[: end - lo]
            if lo + max_bytes >= hi:
                raise LogCorrupt(f"the log buffer holds no valid record at LSN {lo}")
            max_bytes *= 2  # the first record may be larger

    def read_raw(self, lo: int, hi: int) -> bytes:
        """Returns the bytes in [lo, hi). The caller must validate them, because the space may have been reused."""
        offset = lo % self.data_bytes
        first_bytes = min(hi - lo, self.data_bytes - offset)
        data = os.pread(self._records_fd, first_bytes, DATA_OFFSET_BYTES + offset)
        if first_bytes < hi - lo:
            data += os.pread(self._records_fd, hi - lo - first_bytes, DATA_OFFSET_BYTES)
        return data

    def set_reclaimed(self, lsn: int) -> None:
        """Releases the space below `lsn` for reuse. The manifest and the header must already record that (D6)."""
        assert self.reclaimed_lsn <= lsn <= self.durable_lsn
        self.reclaimed_lsn = lsn

    def close(self) -> None:
        """Closes the file. Queued batches are dropped. A second call does nothing."""
        if self._records_fd >= 0:
            self._files.close(self._records_fd)
            self._files.close(self._header_fd)
            self._records_fd = self._header_fd = -1
