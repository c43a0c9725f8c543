"""Background threads of a member: their kernel-visible names, and lower CPU priority for catch-up work.

Draining the log buffer and committing to the backend should happen soon, but no request waits for them. These threads
share CPUs with the event loop, and both have a large backlog after a disk stall. They therefore run with a higher nice
value. Under contention the kernel gives such a thread a ninth of the CPU time of a normal thread. Without contention it
gets all the time that it needs. This weighting applies within one cgroup, which is one pod or all standalone members.
If the threads keep falling behind, their backlog reaches its limit (the log buffer's size, or the buffered bytes). The
event loop then waits for them, which frees its CPU time for them.

Priority inversion is possible. A low-priority thread may hold a lock, especially the GIL, while the kernel runs another
process, and the event loop then waits for both. Measurements show that the benefit outweighs this cost
(docs/internals/performance.md).
"""

from __future__ import annotations

import contextlib
import os
import sys
import threading
import time
from collections.abc import Callable
from concurrent.futures import Future
from pathlib import Path
from queue import Empty, SimpleQueue
from typing import TypeVar

_T = TypeVar("_T")

_NAME_BYTES = 15
"""The maximum length of a thread name in the kernel (proc(5))."""
NICE = 10
"""The amount added to the process's nice value for low-priority threads."""
FIRST_RESTART_SECONDS = 0.1
MAX_RESTART_SECONDS = 30.0
"""The delay before a failed side job starts again doubles up to this maximum. A run of this length resets it."""


def lower_priority(by: int = NICE) -> None:
    """Lowers the calling thread's CPU priority. Does nothing outside Linux, where nice values are not per thread."""
    if sys.platform != "linux":
        return
    with contextlib.suppress(OSError):  # failing to lower the priority must not prevent the thread's work
        os.setpriority(os.PRIO_PROCESS, threading.get_native_id(), os.getpriority(os.PRIO_PROCESS, 0) + by)


def daemon(name: str, target: Callable[[], None]) -> threading.Thread:
    """Returns a daemon thread that is not yet started and that sets its name in the kernel.

    `top -H` and profilers then show the name, as they do by default from Python 3.14. Otherwise all threads of a member
    would have the same name.
    """

    def run() -> None:
        with contextlib.suppress(OSError):  # not Linux, or no /proc
            comm = Path(f"/proc/self/task/{threading.get_native_id()}/comm")
            comm.write_bytes(name.encode()[:_NAME_BYTES])
        target()

    return threading.Thread(target=run, name=name, daemon=True)


def side_job(name: str, target: Callable[[], None]) -> threading.Thread:
    """Returns a `daemon` that passes each exception to `threading.excepthook`, and starts again with backoff."""

    def run() -> None:
        delay_seconds = FIRST_RESTART_SECONDS
        while True:
            started_at = time.monotonic()
            try:
                return target()
            except BaseException as error:  # A panic of the engine is not an `Exception`.
                failure = type(error), error, error.__traceback__, threading.current_thread()
                threading.excepthook(threading.ExceptHookArgs(failure))
            if time.monotonic() - started_at >= MAX_RESTART_SECONDS:
                delay_seconds = FIRST_RESTART_SECONDS
            time.sleep(delay_seconds)
            delay_seconds = min(2 * delay_seconds, MAX_RESTART_SECONDS)

    return daemon(name, run)


def run_or_report(target: Callable[[], None], on_failure: Callable[[Exception], None]) -> None:
    """Runs `target`, and passes any exception to the owner of the work, which would otherwise wait forever."""
    try:
        target()
    except Exception as error:
        on_failure(error)
    except BaseException as panic:
        failure = RuntimeError(repr(panic))
        failure.__cause__ = panic
        on_failure(failure)


class Wakeup:
    """An event for one waiting thread, which `wait` clears.

    `threading.Event` allocates a lock and makes a dozen Python calls per handoff, for which every write would wait.
    """

    def __init__(self) -> None:
        self._pending: SimpleQueue[None] = SimpleQueue()

    def is_set(self) -> bool:
        return not self._pending.empty()

    def set(self) -> None:
        """Makes the current or the next `wait` return. Concurrent calls can each cause a return."""
        if self._pending.empty():
            self._pending.put(None)

    def wait(self, seconds: float | None = None) -> None:
        """Waits until `set` has been called, or for at most `seconds`."""
        try:
            self._pending.get(True, seconds)
        except Empty:
            return


def run_at_low_priority(name: str, work: Callable[[], _T]) -> _T:
    """Runs `work` at low CPU priority, waits for it and returns its result.

    The work runs in a new thread, because a thread cannot raise its priority again after lowering it.
    """
    outcome: Future[_T] = Future()

    def run() -> None:
        lower_priority()
        try:
            outcome.set_result(work())
        except BaseException as error:
            outcome.set_exception(error)

    daemon(name, run).start()
    return outcome.result()
