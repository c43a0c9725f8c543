"""Reads files from their device, because the page cache hides damage until a page is evicted (D24).

The cached pages are kept. They may be the last intact copy.
"""

from __future__ import annotations

import errno
import io
import mmap
import os
from pathlib import Path

COMPARED_BYTES = 1 << 20


def read_device(fd: int, size_bytes: int, offset: int) -> bytes:
    """Like `os.pread`, but bypasses the page cache if the file system supports that."""
    skipped = offset % mmap.PAGESIZE
    pages = (skipped + size_bytes - 1) // mmap.PAGESIZE + 1
    try:
        direct = os.open(f"/proc/self/fd/{fd}", os.O_RDONLY | os.O_DIRECT)
    except OSError:
        return os.pread(fd, size_bytes, offset)
    try:
        with mmap.mmap(-1, max(pages, 1) * mmap.PAGESIZE) as aligned, memoryview(aligned) as view:
            filled = 0
            # A read that fails halfway is short. Only the next one returns the error.
            while filled < len(view) and not filled % mmap.PAGESIZE:
                with view[filled:] as rest:
                    count = os.preadv(direct, [rest], offset - skipped + filled)
                if not count:
                    break
                filled += count
            return aligned[skipped : min(filled, skipped + size_bytes)]
    except OSError as error:
        if error.errno != errno.EINVAL:
            raise
        return os.pread(fd, size_bytes, offset)
    finally:
        os.close(direct)


class DeviceFile(io.FileIO):
    """A file whose `read` bypasses the page cache. It requires a size."""

    def read(self, size: int | None = -1, /) -> bytes:
        assert size is not None and size >= 0
        data = read_device(self.fileno(), size, self.tell())
        self.seek(len(data), os.SEEK_CUR)
        return data


def matches_device(path: Path) -> bool:
    """Returns whether the device holds the bytes that an ordinary read returns. No process may write to the file."""
    with path.open("rb") as cached, DeviceFile(path) as device:
        while data := cached.read(COMPARED_BYTES):
            if data != device.read(len(data)):
                return False
    return True
