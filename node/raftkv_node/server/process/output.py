"""Standard output and standard error that never hold up who writes to them.

A pipe that nobody reads (a stalled log reader, a paused container runtime) is full after some 64 KiB, a terminal can be
stopped, and a file may wait for its disk: the next write then waits as long as it takes. The thread that takes turns
must not: the member would neither vote nor answer. So a thread for each descriptor writes, and whoever has something
to say, be it the log, a warning or a traceback, only hands it over. Of what waits for too long the newest is kept; how
many lines were dropped is told in their place, once writing goes on.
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

from raftkv_node.threads import daemon

if TYPE_CHECKING:
    from _typeshed import ReadableBuffer

MAX_WAITING_BYTES = 1 << 20
"""So much waits for a reader at most, and the write that passes it."""
SETTLE_SECONDS = 1.0
"""For so long the end of the process waits until everything is out."""
_LOG_FILES: list[Output] = []
"""Outputs besides the standard streams that `settle` waits for."""


def _told(lines: int) -> str:
    return f"{lines} lines were dropped: nobody read them"


class Output(io.RawIOBase):
    """Writes to a descriptor, which stays open, on a thread of its own. For any thread, and for signal handlers."""

    def __init__(self, descriptor: int, limit_bytes: int = MAX_WAITING_BYTES) -> None:
        self._descriptor = descriptor
        self._limit_bytes = limit_bytes
        # A signal's handler may write while the thread that it interrupts does.
        self._changed = threading.Condition(threading.RLock())
        self._waiting: deque[bytes] = deque()
        self._waiting_bytes = 0
        self._writing = False
        self._untold = 0
        self.dropped_lines = 0
        """Lines that nobody will read."""
        self.told: Callable[[int], str] = _told
        """The line that says how many were dropped."""
        daemon("output", self._run).start()

    # What a text stream asks of what is beneath it.

    def writable(self) -> bool:
        return True

    def fileno(self) -> int:
        return self._descriptor

    def isatty(self) -> bool:
        return os.isatty(self._descriptor)

    def write(self, data: ReadableBuffer, /) -> int:
        """Hands over all of it; never waits."""
        given = bytes(data)
        with self._changed:
            self._waiting.append(given)
            self._waiting_bytes += len(given)
            while self._waiting_bytes > self._limit_bytes and len(self._waiting) > 1:
                old = self._waiting.popleft()
                self._waiting_bytes -= len(old)
                self._drop(old)
            self._changed.notify_all()
        return len(given)

    def settle(self, seconds: float = SETTLE_SECONDS) -> bool:
        """Waits until everything is written, for so long at most; whether it is."""
        deadline = monotonic() + seconds
        with self._changed:
            while self._waiting or self._writing:
                if not self._changed.wait(deadline - monotonic()) and monotonic() >= deadline:
                    return False
        return True

    # The thread.

    def _run(self) -> None:
        while True:
            with self._changed:
                self._writing = False
                self._changed.notify_all()
                while not self._waiting:
                    self._changed.wait()
                self._writing = True
                untold, self._untold = self._untold, 0
                data = self._waiting.popleft()
                self._waiting_bytes -= len(data)
            try:
                if untold:
                    self._write_all(f"{self.told(untold)}\n".encode(errors="backslashreplace"))
                    untold = 0
                self._write_all(data)
            except OSError:  # a closed pipe, a full disk: no reason to end the node, and the next line may get out
                with self._changed:
                    self._untold += untold
                    self._drop(data)

    def _drop(self, data: bytes) -> None:
        lines = data.count(b"\n")
        self._untold += lines
        self.dropped_lines += lines

    def _write_all(self, data: bytes) -> None:
        view = memoryview(data)
        while view:
            try:
                view = view[os.write(self._descriptor, view) :]
            except BlockingIOError:  # whoever shares the pipe has made it so that writes do not wait
                poll = select.poll()
                poll.register(self._descriptor, select.POLLOUT)
                poll.poll()


@contextlib.contextmanager
def outputs() -> Iterator[None]:
    """Whatever Python writes to standard output and standard error goes this way until the end, which waits for it."""
    kept = sys.stdout, sys.stderr
    sys.stdout, sys.stderr = _beside(sys.stdout), _beside(sys.stderr)
    try:
        yield
    finally:
        settle()
        sys.stdout, sys.stderr = kept


def _beside(stream: TextIO) -> TextIO:
    try:
        descriptor = stream.fileno()
    except (AttributeError, OSError, ValueError):  # closed when the process was started, or no file at all
        return stream
    return io.TextIOWrapper(
        Output(descriptor), encoding=stream.encoding, errors="backslashreplace", line_buffering=True
    )  # type: ignore[type-var]


def settle() -> None:
    """Waits until all that was said is out, `SETTLE_SECONDS` at most."""
    deadline = monotonic() + SETTLE_SECONDS
    for stream in (sys.stdout, sys.stderr):
        beneath = getattr(stream, "buffer", None)
        if isinstance(beneath, Output):
            stream.flush()
            beneath.settle(deadline - monotonic())
    for output in _LOG_FILES:
        output.settle(deadline - monotonic())


def settle_at_exit(output: Output) -> None:
    """Make `settle` also wait for this output."""
    _LOG_FILES.append(output)


def descriptor_that_fails(stream: TextIO) -> int:
    """For who writes by itself, as `faulthandler` does from a signal: where the stream is a pipe or a terminal, another
    descriptor of it, whose writes fail when they would have to wait.
    """
    descriptor = stream.fileno()
    mode = os.fstat(descriptor).st_mode
    if stat.S_ISFIFO(mode) or stat.S_ISCHR(mode):
        with contextlib.suppress(OSError):  # not Linux, or another user's
            flags = os.O_WRONLY | os.O_NONBLOCK | os.O_NOCTTY
            return os.open(f"/proc/self/fd/{descriptor}", flags)
    return descriptor
