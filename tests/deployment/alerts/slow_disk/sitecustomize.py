"""Delays each flush of this process by the seconds in the file that SLOW_DISK_FILE names, while that file exists."""

import os
import time
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from pathlib import Path


def _delayed(flush: Callable[[int], None], descriptor: int) -> None:
    with suppress(FileNotFoundError):
        time.sleep(float(Path(os.environ["SLOW_DISK_FILE"]).read_text() or 0))
    flush(descriptor)


for _name in ("fsync", "fdatasync"):
    setattr(os, _name, partial(_delayed, getattr(os, _name)))
