"""Simulates a stalled disk. Python imports this ``sitecustomize`` module at the start of each pod's process.

While the file named by PLAYGROUND_DISK_STALL exists, ``os.fsync`` and ``os.fdatasync`` block. Syncs of the log files
therefore hang, as they would on a stalled disk.
"""

import os
import time
from collections.abc import Callable
from typing import Any

_LOOK_SECONDS = 0.02


def _held_up(flush: Callable[[Any], None], sign: str) -> Callable[[Any], None]:
    def wait_and_flush(descriptor: Any) -> None:
        while os.path.exists(sign):  # noqa: PTH110  # Importing pathlib would add 5 ms to every pod process start.
            time.sleep(_LOOK_SECONDS)
        flush(descriptor)

    return wait_and_flush


if _sign := os.environ.get("PLAYGROUND_DISK_STALL"):
    os.fsync = _held_up(os.fsync, _sign)  # type: ignore[assignment]
    os.fdatasync = _held_up(os.fdatasync, _sign)  # type: ignore[assignment]
