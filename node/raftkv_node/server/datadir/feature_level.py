"""Records the feature level in the data directory (L6). A worker writes it, so the event loop never waits for disk."""

from __future__ import annotations

from functools import partial
from pathlib import Path
from queue import Full

from raftkv_node.adr.feature_level import read_feature_level, write_feature_level
from raftkv_node.adr.files import Files
from raftkv_node.adr.os_errors import describe_error
from raftkv_node.server.runtime.faults import contain
from raftkv_node.server.runtime.log import Logger
from raftkv_node.server.runtime.workers import Workers


class FeatureLevelFile:
    """Keeps the feature level file up to date. Runs on the event loop thread.

    No file may be written in the format of a level above `level`. The log is the exception, because its own
    configuration records the level.
    """

    def __init__(self, data_dir: Path, workers: Workers, logger: Logger) -> None:
        """Reads the recorded level. Propagates the exceptions of `read_feature_level`."""
        self._data_dir = data_dir
        self._workers = workers
        self._logger = logger
        self.level = read_feature_level(data_dir)
        """The level that is durably recorded."""
        self._target_level = self.level
        self._writing = self._failure_logged = False

    def raised(self, level: int) -> None:
        """Schedules recording `level`, which the cluster has just reached or already had when the member started."""
        self._target_level = max(self._target_level, level)
        self.write()

    def write(self) -> None:
        """Submits a worker job if the recorded level is out of date. Must be called on every tick, to retry
        failures."""
        if self._writing or self._target_level == self.level:
            return
        try:
            self._workers.submit(partial(self._write, self._target_level))
            self._writing = True
        except Full:
            self._log_failure("the worker queue is full")

    def _write(self, level: int) -> None:
        """Writes the level to disk. Runs on a worker thread."""
        failure = ""
        try:
            write_feature_level(Files(), self._data_dir, level)
        except OSError as error:
            failure = describe_error(error)
        except Exception as fault:
            contain(self._workers, "feature-level-file", fault)
            failure = "internal error"
        self._workers.done.append(partial(self._written, level, failure))

    def _written(self, level: int, failure: str) -> None:
        """Handles the result of a write. Runs on the event loop thread."""
        self._writing = False
        if failure:
            self._log_failure(failure)
            return
        self.level, self._failure_logged = level, False
        self.write()

    def _log_failure(self, reason: str) -> None:
        """Logs a failure only once until a write succeeds, because the write is retried several times per second."""
        if not self._failure_logged:
            self._failure_logged = True
            self._logger.warn(
                "cannot write the feature level file, retrying", reached=self._target_level, reason=reason
            )
