"""Container logs, stored as one file per container run with an index of timestamps.

A process writes directly to its log file. A slow kubelet therefore never blocks a pod, and no output is lost if the
kubelet crashes. Once per second, the kubelet records the size of each active file. ``--since`` and ``--timestamps`` use
these records, so they are accurate to about ``LOG_INDEX_SECONDS``.

When a file exceeds ``LOG_LIMIT_BYTES``, its older half is discarded in place. The process is unaffected because it
writes in append mode, but output written during the truncation may be lost.
"""

from __future__ import annotations

import asyncio
import datetime
import os
from bisect import bisect_right
from collections.abc import AsyncIterator
from dataclasses import dataclass, field
from pathlib import Path

from raftkv_playground.objects import format_time

LOG_INDEX_SECONDS = 1.0
LOG_LIMIT_BYTES = 64 << 20
FOLLOW_SECONDS = 0.2
CHUNK_BYTES = 1 << 16
TAIL_MESSAGE_LINES = 80
TAIL_MESSAGE_BYTES = 2048
"""The Kubernetes limits on a termination message that is taken from the log."""
RETAINED_LOG_FILES = 2
"""Number of log files kept per container: the current run and the previous one."""


@dataclass(slots=True)
class LogFile:
    """The output of one container run. ``notes`` holds (Unix time, file size) samples, increasing in both values."""

    path: Path
    notes: list[tuple[float, int]] = field(default_factory=list)
    closed: bool = False

    def note(self, moment: float) -> None:
        """Records the file's size at ``moment``, after truncating the file if it exceeds the limit."""
        try:
            size = self.path.stat().st_size
        except FileNotFoundError:
            return
        if size > LOG_LIMIT_BYTES:
            size = self._truncate()
        if not self.notes or self.notes[-1][1] != size:
            self.notes.append((moment, size))

    def _truncate(self) -> int:
        with self.path.open("r+b") as file:
            file.seek(-LOG_LIMIT_BYTES // 2, os.SEEK_END)
            file.readline()
            rest = file.read()
            file.seek(0)
            file.write(rest)
            file.truncate()
        self.notes.clear()
        return len(rest)

    def offset_since(self, moment: float) -> int:
        """Returns the offset at which the output written after ``moment`` starts."""
        index = bisect_right(self.notes, moment, key=lambda note: note[0])
        return self.notes[index - 1][1] if index else 0

    def time_at(self, offset: int) -> float:
        """Returns the approximate time at which the byte at ``offset`` was written."""
        index = bisect_right(self.notes, offset, key=lambda note: note[1])
        if index < len(self.notes):
            return self.notes[index][0]
        return datetime.datetime.now(datetime.UTC).timestamp()

    def tail_offset(self, lines: int, start: int = 0) -> int:
        """Returns the offset at which the last ``lines`` lines start, but no less than ``start``."""
        if lines <= 0:
            return self.size()
        with self.path.open("rb") as file:
            position, found, last = file.seek(0, os.SEEK_END), 0, True
            while position > start:
                step = min(CHUNK_BYTES, position - start)
                position -= step
                file.seek(position)
                block = file.read(step)
                if last and block.endswith(b"\n"):
                    block = block[:-1]
                last = False
                while (cut := block.rfind(b"\n")) >= 0:
                    found += 1
                    if found == lines:
                        return position + cut + 1
                    block = block[:cut]
        return start

    def size(self) -> int:
        try:
            return self.path.stat().st_size
        except FileNotFoundError:
            return 0

    def message(self) -> str:
        """Returns the tail of the log for use as a termination message."""
        start = max(self.tail_offset(TAIL_MESSAGE_LINES), self.size() - TAIL_MESSAGE_BYTES) if self.size() else 0
        if not self.size():
            return ""
        with self.path.open("rb") as file:
            file.seek(start)
            return file.read(TAIL_MESSAGE_BYTES).decode(errors="replace")


@dataclass(frozen=True, slots=True)
class LogOptions:
    """The options of ``kubectl logs``. A ``tail_lines`` of None means all lines. ``since`` is a Unix time."""

    follow: bool = False
    tail_lines: int | None = None
    since: float | None = None
    timestamps: bool = False
    limit_bytes: int | None = None


async def read(log: LogFile, options: LogOptions) -> AsyncIterator[bytes]:
    """Yields the log's content. With ``follow``, continues until the container has exited and all output is read."""
    start = log.offset_since(options.since) if options.since is not None else 0
    if options.tail_lines is not None and log.size():
        start = log.tail_offset(options.tail_lines, start)
    sent = 0
    async for offset, block in _blocks(log, start, options.follow):
        if options.timestamps:
            block = _stamp(log, offset, block)
        if options.limit_bytes is not None and sent + len(block) >= options.limit_bytes:
            yield block[: options.limit_bytes - sent]
            return
        sent += len(block)
        yield block


async def _blocks(log: LogFile, start: int, follow: bool) -> AsyncIterator[tuple[int, bytes]]:
    """Yields (offset, data) chunks of complete lines. The last chunk may lack its trailing newline."""
    offset, rest = start, b""
    while True:
        ended = log.closed
        size = log.size()
        if size < offset:
            offset, rest = size, b""  # The file was truncated.
        if size > offset:
            with log.path.open("rb") as file:
                file.seek(offset)
                data = file.read(CHUNK_BYTES)
            begin = offset - len(rest)
            offset += len(data)
            whole, newline, rest = (rest + data).rpartition(b"\n")
            if newline:
                yield begin, whole + newline
            await asyncio.sleep(0)
            continue
        if ended or not follow:
            if rest:
                yield offset - len(rest), rest
            return
        await asyncio.sleep(FOLLOW_SECONDS)


def _stamp(log: LogFile, offset: int, block: bytes) -> bytes:
    lines = []
    for line in block.splitlines(keepends=True):
        moment = datetime.datetime.fromtimestamp(log.time_at(offset), datetime.UTC)
        lines.append(f"{format_time(moment)[:-1]}.000000000Z ".encode() + line)
        offset += len(line)
    return b"".join(lines)


class LogManager:
    """Manages the log files of a pod, grouped by container and ordered from oldest to newest run."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._files: dict[str, list[LogFile]] = {}

    def begin(self, container: str, number: int) -> LogFile:
        """Creates the log file for the container's run ``number``. Deletes the logs older than the previous run."""
        path = self._directory / container / f"{number}.log"
        path.parent.mkdir(parents=True, exist_ok=True)
        path.touch()
        files = self._files.setdefault(container, [])
        files.append(LogFile(path))
        while len(files) > RETAINED_LOG_FILES:
            files.pop(0).path.unlink(missing_ok=True)
        return files[-1]

    def recover(self, container: str) -> None:
        """Loads the container's log files that a previous kubelet process left."""
        found = sorted((self._directory / container).glob("*.log"), key=lambda path: int(path.stem))
        self._files[container] = [LogFile(path, closed=True) for path in found[-RETAINED_LOG_FILES:]]

    def find(self, container: str, previous: bool = False) -> LogFile | None:
        files = self._files.get(container, [])
        wanted = 2 if previous else 1
        return files[-wanted] if len(files) >= wanted else None

    def note(self) -> None:
        moment = datetime.datetime.now(datetime.UTC).timestamp()
        for files in self._files.values():
            if files and not files[-1].closed:
                files[-1].note(moment)
