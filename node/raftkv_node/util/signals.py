"""Makes a command clean up and exit promptly on a signal.

The handler raises an exception in the main thread, so that `finally` blocks run. That exception can arrive between any
two statements of a library. In gRPC it can leave a lock held or a call without its thread, and in a finalizer Python
discards it. A watchdog therefore limits the cleanup, and deletes the scratch directories itself if necessary.
"""

from __future__ import annotations

import os
import signal
import sys
import threading
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from queue import SimpleQueue
from typing import Final, NoReturn

from raftkv_node.util.scratch import delete_own
from raftkv_node.util.threads import daemon

CLEANUP_SECONDS: Final = 5.0
FENCE_CLEANUP_SECONDS: Final = 120.0
"""The limit for a command that must allow a cluster's writes again, which can require a failover."""
interrupted: Final = threading.Event()
"""Set once a handler has raised an exception. Waiting for a library's threads may then block forever."""


def _raise(number: int) -> NoReturn:
    raise KeyboardInterrupt if number == signal.SIGINT else SystemExit(128 + number)


@contextmanager
def handled(
    action: Callable[[int], None] = _raise,
    numbers: Iterable[int] | None = None,
    cleanup_seconds: float = CLEANUP_SECONDS,
    exit_code: int | None = None,
) -> Iterator[None]:
    """Calls `action` for the first signal. Further signals are ignored, so that they cannot interrupt the cleanup.

    `numbers` defaults to those of SIGINT, SIGTERM and SIGHUP that are not ignored. If the block still runs after
    `cleanup_seconds`, the process exits with `exit_code`, which defaults to 128 plus the signal's number.
    """
    if threading.current_thread() is not threading.main_thread():
        yield
        return
    if numbers is None:
        usual = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)
        numbers = [number for number in usual if signal.getsignal(number) != signal.SIG_IGN]
    received, finished, is_first = SimpleQueue[int](), threading.Event(), True

    def handle(number: int, _frame: object) -> None:
        nonlocal is_first
        if is_first and not interrupted.is_set():
            is_first = False
            received.put(number)
            try:
                action(number)
            except BaseException:
                interrupted.set()
                raise

    def watch() -> None:
        if (number := received.get()) and not finished.wait(cleanup_seconds):
            delete_own()
            os._exit(128 + number if exit_code is None else exit_code)

    daemon("exit-watchdog", watch).start()
    interrupted.clear()
    before = {number: signal.signal(number, handle) for number in numbers}
    try:
        yield
    finally:
        finished.set()
        received.put(0)
        for number, handler in before.items():
            signal.signal(number, handler)


def exit_if_interrupted(exit_code: int) -> None:
    """Exits without Python's finalization after an interruption, because finalizers could wait for a held lock."""
    if interrupted.is_set():
        delete_own()
        with suppress(OSError, AttributeError):
            sys.stderr.flush()
        os._exit(exit_code)
