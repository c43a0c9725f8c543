"""A bounded queue of unprocessed watch responses, held in memory and spilled to a file when it grows."""

from __future__ import annotations

import struct
import tempfile
import threading
from collections import deque
from pathlib import Path
from typing import Final

MEMORY_BYTES: Final = 16 << 20
_LENGTH: Final = struct.Struct(">Q")


class Spool:
    """A FIFO queue between two threads. It does not survive a restart, after which the source resends the data."""

    def __init__(self, directory: Path, limit_bytes: int) -> None:
        self._file = tempfile.TemporaryFile(dir=directory)  # noqa: SIM115  # Items stay readable after `close`.
        self._limit_bytes = limit_bytes
        self._memory: deque[bytes] = deque()
        self._memory_bytes = 0
        self._read_at = self._written = 0
        self._changed = threading.Condition()
        self._closed = False

    @property
    def waiting_bytes(self) -> int:
        """The total size of the queued items."""
        return self._memory_bytes + self._written - self._read_at

    def put(self, item: bytes) -> None:
        """Appends an item. Blocks while the file is at its size limit."""
        with self._changed:
            while self._written >= self._limit_bytes and not self._closed:
                self._changed.wait()
            if self._written or self._memory_bytes >= MEMORY_BYTES:  # the item must not overtake those in the file
                self._file.seek(self._written)
                self._file.write(_LENGTH.pack(len(item)) + item)
                self._written += _LENGTH.size + len(item)
            else:
                self._memory.append(item)
                self._memory_bytes += len(item)
            self._changed.notify_all()

    def take(self, seconds: float) -> bytes | None:
        """Removes and returns the oldest item, or returns `None` if the queue stays empty for `seconds`."""
        with self._changed:
            if not self._memory and not self._written:
                self._changed.wait(seconds)
            if self._memory:
                item = self._memory.popleft()
                self._memory_bytes -= len(item)
                return item
            if not self._written:
                return None
            self._file.seek(self._read_at)
            (length,) = _LENGTH.unpack(self._file.read(_LENGTH.size))
            item = self._file.read(length)
            self._read_at += _LENGTH.size + length
            if self._read_at == self._written:
                self._read_at = self._written = 0
                self._file.truncate(0)
                self._changed.notify_all()
            return item

    def close(self) -> None:
        """Unblocks any `put` that is waiting for space."""
        with self._changed:
            self._closed = True
            self._changed.notify_all()
