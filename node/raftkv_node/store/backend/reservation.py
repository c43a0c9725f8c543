"""Allocates the disk space for a transaction before the transaction begins (D25).

LMDB reports a full disk and a failed sync in the same way, so a failed commit is never retried (D15). A failed
allocation changes nothing, and the commit can wait. The blocks lie after the end of the file, whose size is unchanged.
The allocation assumes that no free page can be reused, because a reader or fragmentation may prevent that.

Never compiled (`docs/internals/map.md`): background threads run this code, and compiled code does not yield the GIL.
"""

from __future__ import annotations

import contextlib
import os
from typing import Final

from raftkv_node.adr.files import may_retry
from raftkv_node.adr.volume import Volume, allocate
from raftkv_node.store.backend.chunk import Chunk
from raftkv_node.store.backend.environment import Database

RECORD_OVERHEAD_BYTES: Final = 64
"""Space for a record's id, its node in the tree and its checksum."""
BASE_PAGES: Final = 48
"""Pages that any transaction may copy: one path through each tree, the metadata and the free list."""
PAGES_PER_CHANGE: Final = 3
"""Pages that a change inside a tree may copy: its leaf, a sibling, and a parent or a block of checksums."""
STEP_BYTES: Final = 256 << 10
"""Additional space in each allocation, so that most small commits need no system call."""
LOG_FLOOR_BYTES: Final = 256 << 10
"""Space that the backend leaves for the log, the manifest and the marker files."""
MAX_AHEAD_BYTES: Final = 48 << 20
"""Maximum allocation. Unused blocks stay allocated, so the rest of a larger estimate only has to be free."""


def stored_bytes(record_bytes: int, records: int) -> int:
    """Returns the maximum size of new records in the file. A page may stay half empty."""
    return 2 * record_bytes + RECORD_OVERHEAD_BYTES * records


class Reservation:
    """The allocated space after the last page of a backend's file. Only the backend thread calls its methods."""

    def __init__(self) -> None:
        self.volume: Volume | None = None
        """The volume of a member's backend. Without one, nothing is allocated and a full disk fails the backend."""
        self.is_waiting = False
        """Whether the next commit is waiting for space."""
        self.is_limiting = False
        """Whether the last commit was reduced for lack of space. The next one then follows immediately."""
        self.end_bytes = 0
        """The offset up to which the current file has blocks, or 0 if that is unknown."""
        self.page_bytes = 0
        self.tree_pages = 0
        """The leaf and branch pages at the last commit. A transaction copies each of them at most once."""

    def fitting(self, database: Database, file_bytes: int, chunks: list[Chunk], extra_bytes: int) -> list[Chunk]:
        """Reserves space for the first entries in `chunks`, and returns their chunks. Sets `is_waiting` if none fit."""
        offered = len(chunks)
        while self.volume is not None:
            end_bytes = file_bytes + self.growth_bytes(chunks) + extra_bytes
            fewer = _first_half(chunks) if end_bytes > self.end_bytes else chunks
            is_smallest = len(fewer) == len(chunks)
            if end_bytes <= self.end_bytes or self._extend(self.volume, database, file_bytes, end_bytes, is_smallest):
                break
            if is_smallest:
                self.is_waiting, self.is_limiting = True, False
                return []
            chunks = fewer
        self.is_waiting, self.is_limiting = False, len(chunks) < offered
        return chunks

    def growth_bytes(self, chunks: list[Chunk]) -> int:
        """Returns the maximum amount by which a commit of `chunks` enlarges the file."""
        size_bytes = records = changes = 0
        for chunk in chunks:
            size_bytes += chunk.record_bytes + len(chunk.configuration) + len(chunk.quotas or b"")
            records += len(chunk.records)
            changes += len(chunk.deletes) + len(chunk.leases or ()) + len(chunk.accounts or ())
        pages = BASE_PAGES + min(PAGES_PER_CHANGE * changes, self.tree_pages)
        return stored_bytes(size_bytes, records + changes) + pages * self.page_bytes

    def _extend(self, volume: Volume, database: Database, file_bytes: int, end_bytes: int, is_smallest: bool) -> bool:
        """Allocates the file up to `end_bytes`. Returns False only if space is known to be lacking."""
        try:
            with contextlib.ExitStack() as stack:
                fd = os.open(database.file.open_path, os.O_WRONLY)  # The file may have lost its name.
                stack.callback(os.close, fd)
                status = os.fstat(fd)
                start_bytes = max(self.end_bytes, file_bytes)
                end_bytes += STEP_BYTES
                # An earlier process may have allocated some of the blocks.
                missing_bytes = end_bytes - max(start_bytes, status.st_blocks * 512)
                if is_smallest:
                    fits = missing_bytes <= 0 or volume.make_room(missing_bytes + LOG_FLOOR_BYTES)
                else:
                    usage = volume.usage()
                    fits = not usage.total_bytes or end_bytes - file_bytes <= usage.free_bytes // 4
                end_bytes = min(end_bytes, file_bytes + MAX_AHEAD_BYTES)
                if fits and end_bytes > start_bytes:
                    allocate(fd, start_bytes, end_bytes - start_bytes, keep_size=True)
                    self.end_bytes = end_bytes
                return fits
        except OSError as error:
            if may_retry(error):  # For example, a disk quota is not part of the reported free space.
                volume.release(end_bytes - file_bytes)
            return not may_retry(error)


def _first_half(chunks: list[Chunk]) -> list[Chunk]:
    """Returns the chunks of half of the entries, but of at least one entry (D13)."""
    ends = [at + 1 for at, chunk in enumerate(chunks) if not chunk.continued]
    return chunks[: ends[(len(ends) - 1) // 2]] if ends else chunks
