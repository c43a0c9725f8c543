"""A disk with configurable delays: the chaos tests' file system, mounted over a temporary directory."""

from __future__ import annotations

import shutil
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from tests.faults.chaos.disks import Disk, DiskFault, usable

_NOTICE_SECONDS = 0.05
"""The time within which the file system picks up a change of its settings."""


class NoSlowDisk(Exception):
    """This machine cannot mount a slow disk. The message gives the reason."""


class SlowDisk:
    """A context manager that mounts the slow disk and cleans up on exit.

    Raises:
        NoSlowDisk: if this machine cannot mount it.
    """

    def __init__(self, beneath: Path | None) -> None:
        if why := usable():
            raise NoSlowDisk(why)
        self._root = Path(tempfile.mkdtemp(prefix="slow-disk-", dir=beneath))
        self._disk = Disk(self._root)
        self.directory = self._disk.mount

    def __enter__(self) -> SlowDisk:
        try:
            self._disk.start()
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        self._disk.stop()
        shutil.rmtree(self._root, ignore_errors=True)

    @contextmanager
    def _while(self, trouble: DiskFault) -> Iterator[None]:
        with self._disk.inject(trouble):
            time.sleep(_NOTICE_SECONDS)
            yield
        time.sleep(_NOTICE_SECONDS)

    @contextmanager
    def flushes_take(self, milliseconds: int) -> Iterator[None]:
        """Adds a delay to each flush within the block."""
        with self._while(DiskFault(flush_ms=milliseconds)):
            yield

    @contextmanager
    def writes_take(self, milliseconds: int, max_per_second: int | None = None) -> Iterator[None]:
        """Adds a delay to each write within the block, and optionally caps the rate of writes."""
        interval_us = 1_000_000 // max_per_second if max_per_second else 0
        with self._while(DiskFault(write_ms=milliseconds, write_interval_us=interval_us)):
            yield

    @contextmanager
    def stalled(self) -> Iterator[None]:
        """Blocks all flushes until the block exits."""
        with self._while(DiskFault(stalled=True)):
            yield
