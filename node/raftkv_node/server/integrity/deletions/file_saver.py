"""Reports and saves deleted files, in any phase of a member's process (D32).

Nothing is saved while the data directory itself is gone, because an administrator deletes or moves it on purpose.
"""

from __future__ import annotations

import errno
import mmap
import os
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

from raftkv_node.adr.errors import LogError
from raftkv_node.adr.files import Files, make_directory, may_retry, replace_file
from raftkv_node.adr.log import Log
from raftkv_node.config.node_config import NodeConfig
from raftkv_node.server.datadir import etcd_guard, identity, wal_dir
from raftkv_node.server.metrics.collector import Values
from raftkv_node.server.runtime.log import Logger
from raftkv_node.server.space.meter import volumes_of
from raftkv_node.store.backend.install import BACKEND
from raftkv_node.store.backend.schema import DATA_FILE

QUIET_SECONDS: Final = 2.0
"""Time without a further deletion before files are saved. The whole directory may be about to be emptied."""
RETRY_SECONDS: Final = 1.0
ERROR_LOG_SECONDS: Final = 30.0
MAX_NAMED_FILES: Final = 3
COPY_BYTES: Final = 1 << 20


def copy_open_file(fd: int, path: Path) -> None:
    """Durably copies an open file to `path`. Unreadable pages become zeros, which the file's checksums reveal."""
    end = os.fstat(fd).st_size
    make_directory(Files(), path.parent)
    replace_file(Files(), path, b"", (_read(fd, at, min(at + COPY_BYTES, end)) for at in range(0, end, COPY_BYTES)))


def _read(fd: int, start: int, end: int) -> bytes:
    try:
        data = os.pread(fd, end - start, start)
    except OSError as error:
        if error.errno not in (errno.EIO, errno.EBADMSG, errno.EUCLEAN):
            raise
        data = b""
    if len(data) == end - start or end - start <= mmap.PAGESIZE:
        return data.ljust(end - start, b"\0")
    return b"".join(_read(fd, at, min(at + mmap.PAGESIZE, end)) for at in range(start, end, mmap.PAGESIZE))


def _name_files(paths: Sequence[Path]) -> str:
    outermost = [str(path) for path in paths if not any(parent in paths for parent in path.parents)]
    others = len(outermost) - MAX_NAMED_FILES
    return ", ".join(outermost[:MAX_NAMED_FILES]) + (f" and {others} more" if others > 0 else "")


class FileSaver:
    """The base of `DeletedFiles` and `StartFiles`, which know the files other than those of the log."""

    def __init__(self, config: NodeConfig, log: Log, logger: Logger) -> None:
        self._config = config
        self._log = log
        self._logger = logger
        self._data_dir = config.data_dir
        self._missing: list[Path] = []
        self._error = ""
        self._log_error_at = 0.0
        self._deletions = 0
        self._names: set[Path] = set()
        self._quiet_since: float | None = None
        log.hold_files([self._data_dir / identity.FILE_NAME, self._data_dir / BACKEND / DATA_FILE])

    @property
    def is_directory_gone(self) -> bool:
        """Whether the last check found the data directory deleted, emptied, moved or replaced."""
        return self._data_dir in self._missing

    def describe(self) -> str:
        """Returns the missing files in one sentence, or an empty string."""
        if not self._missing:
            return ""
        if self.is_directory_gone:
            if moved := self._log.moved_directories().get(self._data_dir):
                return f"the data directory {self._data_dir} is now at {moved}: move it back, or stop this member"
            return (
                f"the data directory {self._data_dir} was deleted or emptied, and a stop discards its data: to keep "
                "the data, first run raftkv snapshot save against this member"
            )
        state = f"cannot save them yet: {self._error}" if self._error else "is saving them again"
        return f"files of the running member are missing ({_name_files(self._missing)}), and it {state}"

    def metric_values(self) -> Values:
        return {"raftkv_files_missing": float(bool(self._missing)), "raftkv_file_deletions_total": self._deletions}

    def _must_save(self) -> bool:
        """Returns whether an exit would lose a file that is to be saved."""
        moved, needed = self._log.moved_directories(), set(self._missing) - self._log.dispensable_files()
        return not self.is_directory_gone and any(moved.keys().isdisjoint((path, *path.parents)) for path in needed)

    def _missing_log_files(self) -> list[Path]:
        """Also notices the deletion of other names in the data directory. Waits for the disk."""
        with suppress(OSError):
            earlier, self._names = (
                self._names,
                {path for path in self._data_dir.iterdir() if path.suffix in ("", ".json")},
            )
            if earlier - self._names:
                self._quiet_since = None
        return self._log.missing_files()

    def _have_deletions_stopped(self, now: float) -> bool:
        if self._quiet_since is None:
            self._quiet_since = now
        return now - self._quiet_since >= QUIET_SECONDS

    def _record(self, missing: list[Path]) -> None:
        before, was_gone, self._missing = self._missing, self.is_directory_gone, missing
        self._deletions += bool(missing and not before)
        if was_gone or not set(missing) <= set(before):
            self._quiet_since = None
        if self.is_directory_gone:
            if not was_gone:
                self._logger.error("this member has lost its data directory", reason=self.describe())
        elif missing and not before:
            self._logger.error(
                "files of this member were deleted, saving them again",
                files=_name_files(missing),
                remedy="do not kill this member, because only its process still has their contents",
            )
        elif before and not missing:
            self._error, self._log_error_at = "", 0.0
            self._logger.info("the data directory is back" if was_gone else "saved the deleted files")

    def _failed(self, reason: str, now: float) -> None:
        is_safe = self._log.dispensable_files().issuperset(self._missing)
        self._error = f"{reason}; all data is on disk, so a restart is safe" if is_safe else reason
        if now >= self._log_error_at:
            self._log_error_at = now + ERROR_LOG_SECONDS
            self._logger.error("cannot save the deleted files yet", reason=self._error)

    def _save_log(self, below_index: int) -> None:
        try:
            self._log.save_missing_files(below_index)
        except OSError as error:
            if not may_retry(error) or not self._must_save():
                raise
            for volume in volumes_of(self._config):
                volume.release(volume.ballast_bytes())
            self._log.save_missing_files(below_index)
        with suppress(OSError):  # Neither holds data, and each start creates both.
            wal_dir.create(self._config)
            etcd_guard.create(self._data_dir)

    def _save_blocking(self, save: Callable[[], None], find_missing: Callable[[], list[Path]]) -> None:
        """Repeats `save` for as long as this process has the last copy of a file. The log stays paused."""
        self._log.is_paused = True
        while self._must_save():
            if not self._have_deletions_stopped(time.monotonic()):
                time.sleep(QUIET_SECONDS)
                self._record(find_missing())
                continue
            before = self._missing
            try:
                save()
            except (OSError, LogError) as error:
                self._failed(str(error), time.monotonic())
                time.sleep(RETRY_SECONDS)
                before = []
            self._record(find_missing())
            if before and self._missing == before:
                self._logger.error("cannot save files that this process has no copy of", files=_name_files(before))
                return
