"""Simulates a stalled disk. Python imports this ``sitecustomize`` module at the start of each pod's process.

While the file named by PLAYGROUND_DISK_STALL exists, ``os.fsync`` and ``os.fdatasync`` block. Syncs of the log files
therefore hang, as they would on a stalled disk.
"""

import os
import time
from collections.abc import Callable
from typing import Any

_POLL_SECONDS = 0.02


def _stallable(flush: Callable[[Any], None], flag_file: str) -> Callable[[Any], None]:
    def wait_and_flush(descriptor: Any) -> None:
        while os.path.exists(flag_file):  # noqa: PTH110  # Importing pathlib would add 5 ms to every pod process start.
            time.sleep(_POLL_SECONDS)
        flush(descriptor)

    return wait_and_flush


if _flag_file := os.environ.get("PLAYGROUND_DISK_STALL"):
    os.fsync = _stallable(os.fsync, _flag_file)  # type: ignore[assignment]
    os.fdatasync = _stallable(os.fdatasync, _flag_file)  # type: ignore[assignment]
