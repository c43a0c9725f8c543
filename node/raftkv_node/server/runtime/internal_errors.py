"""Logs and counts the exceptions that a member survives."""

from __future__ import annotations

import math
import threading
import traceback
from collections.abc import Callable
from pathlib import Path
from time import monotonic
from typing import Final

from raftkv_node.server.runtime.log import Logger

LOG_INTERVAL_SECONDS: Final = 10.0
"""Minimum time between two log lines about the same source."""
MAX_MESSAGE_CHARACTERS: Final = 200
MAX_FRAMES: Final = 8


class InternalErrors:
    """The contained exceptions by source, which is an RPC, a thread or a background job. Thread-safe."""

    def __init__(self, logger: Logger, clock: Callable[[], float] = monotonic) -> None:
        self._logger = logger
        self._clock = clock
        self._lock = threading.Lock()
        self._totals: dict[str, int] = {}
        self._logged_at: dict[str, float] = {}

    def totals(self) -> dict[str, int]:
        with self._lock:
            return dict(self._totals)

    def report(self, source: str, error: BaseException, user: str = "") -> None:
        """Counts an exception, and logs it unless its source was logged recently."""
        with self._lock:
            total = self._totals[source] = self._totals.get(source, 0) + 1
            if self._clock() < self._logged_at.get(source, -math.inf) + LOG_INTERVAL_SECONDS:
                return
            self._logged_at[source] = self._clock()
        frames = list(traceback.walk_tb(error.__traceback__))[-MAX_FRAMES:]
        self._logger.error(
            "continuing after an internal error",
            source=source,
            user=user,
            # The `repr` of some exceptions contains their whole input, which may be a password.
            error=f"{type(error).__name__}: {error}"[:MAX_MESSAGE_CHARACTERS],
            where=" ".join(f"{Path(frame.f_code.co_filename).name}:{line}" for frame, line in frames),
            total=total,
        )

    def report_thread(self, failure: threading.ExceptHookArgs) -> None:
        """Reports a thread's exception, as `threading.excepthook`."""
        if failure.exc_value is not None:
            self.report(failure.thread.name if failure.thread else "thread", failure.exc_value)
