"""Opens the destinations of ``--log-outputs``, and rotates log files."""

from __future__ import annotations

import contextlib
import gzip
import io
import os
import re
import shutil
import stat
import sys
import time
from datetime import UTC, datetime
from pathlib import Path
from typing import TextIO

from raftkv_node.config.node_config import NodeConfig
from raftkv_node.config.values import LogRotation
from raftkv_node.server.runtime.log import Logger
from raftkv_node.server.runtime.output import MAX_WAITING_BYTES, Output, drain_at_exit

_FILE_MODE = 0o600
_DAY_SECONDS = 24 * 3600


def open_logger(config: NodeConfig) -> Logger:
    """Create the member's logger. Standard error replaces a file that cannot be opened, so the member still starts."""
    streams: dict[str, TextIO] = {}
    failures = {}
    rotation = config.log_rotation_config_json if config.enable_log_rotation else None
    for name in config.log_outputs:
        if name in ("stdout", "stderr"):
            streams[name] = getattr(sys, name)
            continue
        try:
            file = LogFile(Path(name), rotation)
        except OSError as error:
            failures[name] = error.strerror
            streams["stderr"] = sys.stderr
        else:
            drain_at_exit(file)
            streams[name] = io.TextIOWrapper(file, encoding="utf-8", errors="backslashreplace")  # type: ignore[type-var]
    first, *others = streams.values()
    logger = Logger(config.log_level, config.log_format, first, copies=others)
    for name, reason in failures.items():
        logger.error("cannot open the log file, logging to stderr instead", file=name, reason=reason)
    return logger


class LogFile(Output):
    """Appends to a file. The writing thread also rotates the file, so a rotation never delays the member.

    Backups are named as etcd names them: ``etcd.log`` becomes ``etcd-2026-01-31T23-59-59.999.log``.
    """

    def __init__(
        self, path: Path, rotation: LogRotation | None, limit_bytes: int = MAX_WAITING_BYTES, strict_size: bool = False
    ) -> None:
        """If a rotation fails, the next write retries it. With `strict_size`, lines are dropped until it succeeds."""
        self._strict_size = strict_size
        self._path = path
        self._rotation = rotation
        super().__init__(self._open(), limit_bytes)

    def _open(self) -> int:
        # Without O_NONBLOCK, opening a named pipe that has no reader would block forever.
        return os.open(self._path, os.O_WRONLY | os.O_APPEND | os.O_CREAT | os.O_NONBLOCK, _FILE_MODE)

    def _write_all(self, data: bytes) -> None:
        if self._rotation is not None:
            status = os.fstat(self.fileno())
            if stat.S_ISREG(status.st_mode) and status.st_size > max(0, self._rotation.max_bytes - len(data)):
                try:
                    self._rotate(self._rotation)
                except OSError:
                    if self._strict_size:
                        raise
        super()._write_all(data)

    def _rotate(self, rotation: LogRotation) -> None:
        while (backup := self._backup_path(rotation)).exists() or Path(f"{backup}.gz").exists():
            time.sleep(0.001)  # The names have a resolution of one millisecond.
        with contextlib.suppress(FileNotFoundError):
            self._path.rename(backup)
        descriptor = self._open()
        os.dup2(descriptor, self.fileno(), inheritable=False)
        os.close(descriptor)
        self._delete_old_backups(rotation)
        if rotation.compress:
            compressed = Path(f"{backup}.gz")
            with backup.open("rb") as source:
                compressed.touch(_FILE_MODE)
                with gzip.open(compressed, "wb") as target:
                    shutil.copyfileobj(source, target)
            backup.unlink()

    def _backup_path(self, rotation: LogRotation) -> Path:
        now = datetime.now(UTC).astimezone(None if rotation.local_time else UTC)
        return self._path.with_stem(f"{self._path.stem}-{now:%Y-%m-%dT%H-%M-%S}.{now.microsecond // 1000:03}")

    def _delete_old_backups(self, rotation: LogRotation) -> None:
        stem, suffix = re.escape(self._path.stem), re.escape(self._path.suffix)
        pattern = re.compile(rf"{stem}-\d{{4}}-\d\d-\d\dT\d\d-\d\d-\d\d\.\d{{3}}{suffix}(\.gz)?")
        newest_first = sorted(
            (path for path in self._path.parent.iterdir() if pattern.fullmatch(path.name)), reverse=True
        )
        for number, backup in enumerate(newest_first, start=1):
            age_days = (time.time() - backup.stat().st_mtime) / _DAY_SECONDS
            if 0 < rotation.max_backups < number or 0 < rotation.max_age_days < age_days:
                backup.unlink()
