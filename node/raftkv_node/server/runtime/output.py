"""Non-blocking standard output and standard error.

A write can block indefinitely. An unread pipe (a stalled log reader, a paused container runtime) fills after about 64
KiB, a terminal can be stopped, and a file can wait for its disk. The event loop thread must never block, because the
member would neither vote nor respond. Each descriptor therefore has a writer thread, and log lines, warnings and
tracebacks are only queued for it. If the queue overflows, the oldest data is dropped. The number of dropped lines is
reported in their place when writing resumes.
"""

from __future__ import annotations

import contextlib
import io
import os
import select
import stat
import sys
import threading
from collections import deque
from collections.abc import Callable, Iterator
from time import monotonic
from typing import TYPE_CHECKING, TextIO

from raftkv_node.util.threads import side_job

if TYPE_CHECKING:
    from _typeshed import ReadableBuffer

MAX_WAITING_BYTES = 1 << 20
"""Maximum amount of queued output. A single write that is larger is still kept."""
DRAIN_TIMEOUT_SECONDS = 1.0
"""Maximum time that the process waits at exit for queued output to be written."""
_LOG_FILES: list[Output] = []
"""Outputs besides the standard streams that `drain` waits for."""


def _default_drop_notice(lines: int) -> str:
    return f"{lines} lines were dropped: the output was blocked"


class Output(io.RawIOBase):
    """Writes to a descriptor from a dedicated thread, and never closes it. Safe for any thread and signal handlers."""

    def __init__(self, descriptor: int, limit_bytes: int = MAX_WAITING_BYTES) -> None:
        self._descriptor = descriptor
        self._limit_bytes = limit_bytes
        # The lock is reentrant because a signal handler may write while the interrupted thread is writing.
        self._changed = threading.Condition(threading.RLock())
        self._queue: deque[bytes] = deque()
        self._queued_bytes = 0
        self._writing = False
        self._line_is_cut_off = False
        """Whether a write failed in the middle of a line. The next write then starts with a line break."""
        self._unreported_lines = 0
        self.dropped_lines = 0
        """Total number of lines that were dropped."""
        self.drop_notice: Callable[[int], str] = _default_drop_notice
        """Formats the line that reports the number of dropped lines."""
        side_job("output", self._run).start()

    # The methods that a text stream requires of its underlying buffer.

    def writable(self) -> bool:
        return True

    def fileno(self) -> int:
        return self._descriptor

    def isatty(self) -> bool:
        return os.isatty(self._descriptor)

    def write(self, data: ReadableBuffer, /) -> int:
        """Queues all of `data` and returns its length. Never blocks."""
        chunk = bytes(data)
        with self._changed:
            self._queue.append(chunk)
            self._queued_bytes += len(chunk)
            while self._queued_bytes > self._limit_bytes and len(self._queue) > 1:
                old = self._queue.popleft()
                self._queued_bytes -= len(old)
                self._drop(old)
            self._changed.notify_all()
        return len(chunk)

    def offer(self, lines: bytes, limit_bytes: int) -> None:
        """Queues `lines`, or drops them if the queue would exceed `limit_bytes`. Older lines are kept."""
        with self._changed:
            if self._queued_bytes + len(lines) > limit_bytes:
                self._drop(lines)
            else:
                self.write(lines)

    def count_dropped(self, lines: int) -> None:
        """Counts lines that were dropped. The next drop notice includes them."""
        with self._changed:
            self._unreported_lines += lines
            self.dropped_lines += lines

    def drain(self, seconds: float = DRAIN_TIMEOUT_SECONDS) -> bool:
        """Waits up to `seconds` for the queue to be written. Returns True if everything was written."""
        deadline = monotonic() + seconds
        with self._changed:
            while self._queue or self._writing:
                if not self._changed.wait(deadline - monotonic()) and monotonic() >= deadline:
                    return False
        return True

    # The writer thread.

    def _run(self) -> None:
        while True:
            with self._changed:
                self._writing = False
                self._changed.notify_all()
                while not self._queue:
                    self._changed.wait()
                self._writing = True
                unreported, self._unreported_lines = self._unreported_lines, 0
                data = self._queue.popleft()
                self._queued_bytes -= len(data)
            try:
                if unreported:
                    self._write_all(f"{self.drop_notice(unreported)}\n".encode(errors="backslashreplace"))
                    unreported = 0
                self._write_all(data)
            except Exception as error:
                with self._changed:
                    self._unreported_lines += unreported
                    self._drop(data)
                if not isinstance(error, OSError):  # After a closed pipe or a full disk, the next write may succeed.
                    raise

    def _drop(self, data: bytes) -> None:
        self.count_dropped(data.count(b"\n"))

    def _write_all(self, data: bytes) -> None:
        whole = view = memoryview(b"\n" + data if self._line_is_cut_off else data)
        while view:
            try:
                view = view[os.write(self._descriptor, view) :]
            except BlockingIOError:  # another process that shares the pipe has made it non-blocking
                poll = select.poll()
                poll.register(self._descriptor, select.POLLOUT)
                poll.poll()
            except OSError:
                if len(view) < len(whole):
                    self._line_is_cut_off = whole[len(whole) - len(view) - 1] != ord("\n")
                raise
        self._line_is_cut_off = False


@contextlib.contextmanager
def outputs() -> Iterator[None]:
    """Routes `sys.stdout` and `sys.stderr` through writer threads, and waits for queued output on exit."""
    originals = sys.stdout, sys.stderr
    sys.stdout, sys.stderr = _non_blocking(sys.stdout), _non_blocking(sys.stderr)
    try:
        yield
    finally:
        drain()
        sys.stdout, sys.stderr = originals


def _non_blocking(stream: TextIO) -> TextIO:
    try:
        descriptor = stream.fileno()
    except (AttributeError, OSError, ValueError):  # the stream was closed at startup, or is not a file
        return stream
    return io.TextIOWrapper(
        Output(descriptor), encoding=stream.encoding, errors="backslashreplace", line_buffering=True
    )  # type: ignore[type-var]


def drain() -> None:
    """Waits up to `DRAIN_TIMEOUT_SECONDS` for all queued output to be written."""
    deadline = monotonic() + DRAIN_TIMEOUT_SECONDS
    for stream in (sys.stdout, sys.stderr):
        buffer = getattr(stream, "buffer", None)
        if isinstance(buffer, Output):
            stream.flush()
            buffer.drain(deadline - monotonic())
    for output in _LOG_FILES:
        output.drain(deadline - monotonic())


def drain_at_exit(output: Output) -> None:
    """Makes `drain` also wait for `output`."""
    _LOG_FILES.append(output)


def non_blocking_descriptor(stream: TextIO) -> int:
    """Returns a descriptor for code that writes directly, as `faulthandler` does from a signal handler.

    If `stream` is a pipe or a terminal, the result is a separate descriptor whose writes fail instead of blocking.
    """
    descriptor = stream.fileno()
    mode = os.fstat(descriptor).st_mode
    if stat.S_ISFIFO(mode) or stat.S_ISCHR(mode):
        with contextlib.suppress(OSError):  # not on Linux, or the file belongs to another user
            flags = os.O_WRONLY | os.O_NONBLOCK | os.O_NOCTTY
            return os.open(f"/proc/self/fd/{descriptor}", flags)
    return descriptor
