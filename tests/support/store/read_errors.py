"""Makes pages of files unreadable for `pread` in this process. Reads through a memory map are not affected."""

from __future__ import annotations

import errno
import os
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any
from unittest.mock import patch

from raftkv_node.adr import device_reads

from tests.support.store.page_faults import PAGE_BYTES


class ReadErrors:
    """The unreadable pages. A fault follows its file, so it ends when the file is replaced."""

    def __init__(self) -> None:
        self._pages: dict[int, tuple[int, bool]] = {}
        self._descriptors: list[int] = []

    def add(self, path: Path, page: int, is_cached: bool = False) -> None:
        """With `is_cached`, only reads from the device fail."""
        self._descriptors.append(os.open(path, os.O_RDONLY))  # No other file may get the inode number.
        self._pages[path.stat().st_ino] = page, is_cached

    def affects(self, path: Path) -> bool:
        return path.stat().st_ino in self._pages

    def clear(self) -> None:
        self._pages.clear()
        while self._descriptors:
            os.close(self._descriptors.pop())

    @contextmanager
    def installed(self) -> Iterator[ReadErrors]:
        with (
            patch.object(os, "pread", self._failing(os.pread, False)),
            patch.object(device_reads, "read_device", self._failing(device_reads.read_device, True)),
        ):
            try:
                yield self
            finally:
                self.clear()

    def _failing(self, read: Callable[[int, int, int], bytes], is_device: bool) -> Any:
        def failing(fd: int, size_bytes: int, offset: int) -> bytes:
            page, is_cached = self._pages.get(os.fstat(fd).st_ino, (-1, False))
            if offset // PAGE_BYTES <= page <= (offset + size_bytes - 1) // PAGE_BYTES and (is_device or not is_cached):
                raise OSError(errno.EIO, os.strerror(errno.EIO))
            return read(fd, size_bytes, offset)

        return failing
