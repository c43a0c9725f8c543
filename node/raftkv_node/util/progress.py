"""Shows a command's progress on standard error."""

from __future__ import annotations

import sys
import threading
import time
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from typing import Final, TypeVar

from raftkv_node.util.threads import daemon
from raftkv_node.util.usage import print_error

PROGRESS_SECONDS: Final = 5.0
TERMINAL_SECONDS: Final = 0.5
_Item = TypeVar("_Item")


class Progress:
    """The current stage of a command, and the number of items that the stage has handled."""

    def __init__(self) -> None:
        self.begin("connecting")

    def __str__(self) -> str:
        total = f" of {self.total:,}" if self.total >= self.count else ""
        return f"{self.stage}: {self.count:,}{total}" if self.count else self.stage

    def begin(self, stage: str, total: int = 0) -> None:
        """Starts the next stage. `total` is 0 if the number of its items is unknown."""
        self.stage, self.count, self.total = stage, 0, total

    def counted(self, stage: str, items: Iterable[_Item], total: int = 0) -> Iterator[_Item]:
        """Yields and counts the items as one stage."""
        self.begin(stage, total)
        for item in items:
            self.count += 1
            yield item


@contextmanager
def shown_progress(*, in_place: bool = False) -> Iterator[Progress]:
    """Prints the progress periodically. With `in_place`, it is a single line that appears only on a terminal."""
    progress, finished, began = Progress(), threading.Event(), time.monotonic()
    if in_place and not (sys.stderr is not None and sys.stderr.isatty()):
        yield progress
        return

    def show() -> None:
        while not finished.wait(TERMINAL_SECONDS if in_place else PROGRESS_SECONDS):
            (_overwrite if in_place else print_error)(f"[{time.monotonic() - began:.0f} s] {progress}")

    thread = daemon("progress", show)
    thread.start()
    try:
        yield progress
    finally:
        finished.set()
        if in_place:
            thread.join()
            _overwrite("")


def _overwrite(text: str) -> None:
    """Replaces the terminal's current line. The cursor returns to its start, so that a warning replaces the text."""
    with suppress(OSError):
        print(f"{text}\x1b[K", end="\r", file=sys.stderr, flush=True)
