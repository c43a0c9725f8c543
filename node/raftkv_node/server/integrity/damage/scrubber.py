"""The scrubber, which reads the backend and the log's segments once per interval to find damage that no request meets.

A pass consists of jobs on a separate thread. Each job verifies a part of the backend or one segment, and then saves
the progress. The backend records its own damage for the repair. A member with a damaged log must be replaced.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import asdict, dataclass, replace
from functools import partial
from typing import Final

from raftkv_node.adr.errors import Refused
from raftkv_node.adr.files import Files, read_document, write_document
from raftkv_node.config.node_config import NodeConfig
from raftkv_node.server.member.member import Member
from raftkv_node.server.runtime.conditions import Condition
from raftkv_node.server.runtime.faults import contain
from raftkv_node.server.runtime.log import Logger
from raftkv_node.server.runtime.workers import Workers
from raftkv_node.store.backend.environment import Access
from raftkv_node.store.backend.install import BACKEND
from raftkv_node.store.backend.schema import DATA_FILE
from raftkv_node.store.backend.scrub import CheckCancelled, check_structure, scrub_step
from raftkv_node.store.encoding import main_of

FILE_NAME: Final = "scrub"
FIRST_PASS_SECONDS: Final = 600.0
"""Maximum delay of a new member's first pass."""
JOB_STEPS: Final = 512
"""Steps through the backend after which the progress is saved."""
PAUSE_RATIO: Final = 99.0
LATE_PAUSE_RATIO: Final = 3.0
"""Ratio of pause to work, before and after a pass has used half of its interval."""
MAX_PAUSE_SECONDS: Final = 1.0
RETRY_SECONDS: Final = 60.0
OVERDUE_INTERVALS: Final = 2


@dataclass(frozen=True, slots=True)
class Progress:
    """The scrubber's saved state. Times are Unix seconds."""

    created_at: float
    started_at: float = 0.0
    completed_at: float = 0.0
    position: str | None = None
    """The next position in the backend, in hex. None if the pass has finished the backend."""
    lsn: int | None = None
    """The next position in the log. None between passes."""
    last_revision: int = 0
    end_lsn: int = 0
    """The limits of the pass. Clients may write faster than the scrubber reads, so newer data waits for the next."""


class Scrubber:
    """Schedules the passes. Runs on the event loop thread, except for `_work` and the methods below it."""

    def __init__(
        self,
        config: NodeConfig,
        member: Member,
        workers: Workers,
        logger: Logger,
        on_damaged_log: Callable[[Refused], None],
    ) -> None:
        self._on_damaged_log = on_damaged_log
        self._interval_seconds = config.scrub_interval
        self._path = config.data_dir / BACKEND / FILE_NAME
        self._member = member
        self._workers = workers
        self._logger = logger
        self._is_working = False
        self._retry_at = 0.0
        self._step_started_at = 0.0
        self.bytes_total = 0
        """Bytes verified since the process started."""
        try:
            self._progress = Progress(**(read_document(self._path) or {}))
        except (OSError, TypeError, ValueError):  # Losing the progress only repeats work.
            self._progress = Progress(time.time())

    @property
    def completed_at(self) -> float:
        """The Unix time at which the last pass ended, or 0."""
        return self._progress.completed_at

    @property
    def is_overdue(self) -> bool:
        """Whether no pass has ended for `OVERDUE_INTERVALS` intervals."""
        elapsed_seconds = time.time() - (self.completed_at or self._progress.created_at)
        return 0 < OVERDUE_INTERVALS * self._interval_seconds < elapsed_seconds

    def tick(self, now: float) -> None:
        """Starts the next job if a pass is running or due."""
        if not self._interval_seconds or self._is_working or now < self._retry_at:
            return
        progress = self._progress
        if progress.lsn is None:
            wait_seconds = self._interval_seconds
            if not progress.started_at:
                wait_seconds = min(wait_seconds, FIRST_PASS_SECONDS)
            # A clock that was set back must not suspend scrubbing.
            if abs(time.time() - (progress.started_at or progress.created_at)) < wait_seconds:
                return
            self._progress = replace(
                progress,
                started_at=time.time(),
                position="",
                lsn=0,
                last_revision=self._member.store.revision + 1,
                end_lsn=self._member.log.durable_lsn,
            )
        self._is_working = True
        try:
            # The pauses limit its CPU time. At a low priority it would wait for a CPU while it holds the GIL.
            self._workers.run_dedicated(self._work, nice=0)
        except RuntimeError as error:  # No thread can be started.
            self._failed(error)

    def _advanced(self, progress: Progress) -> None:
        self._progress, self._is_working = progress, False
        if Condition.LOG_DAMAGED in self._member.conditions:
            self._member.conditions.report(Condition.LOG_DAMAGED, "")
            self._logger.info("the damaged part of the log was released or verifies again")
        if progress.lsn is None:
            self._logger.info("finished a scrub", seconds=round(progress.completed_at - progress.started_at, 3))

    def _failed(self, error: Exception) -> None:
        """Retries the job later. A damaged segment may have been released by then."""
        self._is_working, self._retry_at = False, time.monotonic() + min(RETRY_SECONDS, self._interval_seconds)
        if isinstance(error, Refused):
            self._member.conditions.report(Condition.LOG_DAMAGED, f"its log is damaged: {error.finding}")
            self._on_damaged_log(error)
        else:
            self._logger.warn("cannot continue the scrub, retrying", reason=str(error))

    def _work(self) -> None:
        progress, self._step_started_at = self._progress, time.monotonic()
        try:
            if progress.position is not None:
                progress = replace(progress, position=self._verify_backend(bytes.fromhex(progress.position)))
            else:
                lsn = self._member.log.verify_segment(progress.lsn or 0, self._pause)
                progress = replace(progress, lsn=lsn if lsn is not None and lsn < progress.end_lsn else None)
        except Exception as error:
            if not isinstance(error, OSError | Refused):
                contain(self._workers, "scrub", error)
            self._workers.done.append(partial(self._failed, error))
            return
        if progress.lsn is None:
            progress = replace(progress, completed_at=time.time())
        with suppress(OSError):  # The disk may be full, or a snapshot may be replacing the directory.
            write_document(Files(), self._path, asdict(progress))
        self._workers.done.append(partial(self._advanced, progress))

    def _verify_backend(self, position: bytes) -> str | None:
        for _ in range(JOB_STEPS):
            following, size_bytes = scrub_step(self._member.store.backend, position, Access.DEVICE)
            self._pause(size_bytes)
            if following is None or main_of(following) > self._progress.last_revision:
                self._check_structure()
                return None
            position = following
        return position.hex()

    def _check_structure(self) -> None:
        pause = partial(self._pause, 0, is_urgent=True)  # Writes grow the file until the check ends.
        try:
            check_structure(self._member.store.backend, self._path.with_name(DATA_FILE), pause)
        except CheckCancelled as error:
            message = "skipped the check of the database's structure until the next scrub"
            self._workers.done.append(partial(self._logger.warn, message, reason=str(error)))

    def _pause(self, verified_bytes: int, is_urgent: bool = False) -> None:
        self.bytes_total += verified_bytes
        is_late = is_urgent or time.time() - self._progress.started_at > self._interval_seconds / 2
        pause_seconds = (LATE_PAUSE_RATIO if is_late else PAUSE_RATIO) * (time.monotonic() - self._step_started_at)
        self._workers.pause(min(pause_seconds, MAX_PAUSE_SECONDS))
        self._step_started_at = time.monotonic()
