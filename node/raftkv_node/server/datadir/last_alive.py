"""Records until when a member was running, so that its next process can report how long the member was down.

The follower of a promoted cluster needs that to distinguish an outage from a restart (`follow/outage.py`). The log
cannot show it, because an idle cluster appends nothing. The record is the modification time of an empty file.
"""

from __future__ import annotations

import os
import time
from contextlib import suppress
from pathlib import Path
from typing import Final

from raftkv_node.util.threads import side_job

FILE_NAME: Final = "last-alive"
INTERVAL_SECONDS: Final = 10.0
MAX_AGE_SECONDS: Final = 2 * INTERVAL_SECONDS
"""Maximum age of a running member's record. It allows for a slow disk."""


class LastAlive:
    """Keeps the file's modification time current."""

    def __init__(self, data_dir: Path) -> None:
        self._path = data_dir / FILE_NAME
        self.is_started = False

    def start(self) -> float:
        """Starts recording. Returns the Unix time by which the previous process had stopped, or 0 if that is unknown.

        The identity and the manifest must be durable, because earlier releases refuse an unknown file without them.
        """
        self.is_started, stopped_by = True, 0.0
        with suppress(OSError):
            stopped_by = self._path.stat().st_mtime + MAX_AGE_SECONDS
        try:
            self._path.touch()
            side_job("last-alive", self._run).start()
        except (OSError, RuntimeError):
            self._discard()
        return min(stopped_by, time.time())

    def _run(self) -> None:
        while True:
            time.sleep(INTERVAL_SECONDS)
            try:
                self._refresh()
            except OSError:
                self._discard()

    def _refresh(self) -> None:
        fd = os.open(self._path, os.O_RDONLY)  # The file is not created, because a wiped directory must stay empty.
        try:
            os.utime(fd)
            os.fsync(fd)
        finally:
            os.close(fd)

    def _discard(self) -> None:
        """Deletes the file, because an outdated record would suggest an outage."""
        with suppress(OSError):
            self._path.unlink()
