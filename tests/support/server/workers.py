"""A fake worker pool whose jobs a test runs explicitly."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable


class Workers:
    """Queues jobs, and runs them only when the test calls `work`."""

    def __init__(self) -> None:
        self.jobs: deque[Callable[[], None]] = deque()
        self.done: deque[Callable[[], None]] = deque()
        self.failures: deque[Exception] = deque()

    def submit(self, job: Callable[[], None]) -> None:
        self.jobs.append(job)

    def work(self) -> bool:
        worked = bool(self.jobs or self.done)
        while self.jobs:
            self.jobs.popleft()()
        while self.done:
            self.done.popleft()()
        return worked
