"""Detects the use of an object in a forked child, which inherits neither its background task nor its stream."""

from __future__ import annotations

import os


class Owner:
    """The process in which an object is open."""

    def __init__(self, subject: str) -> None:
        self._subject = subject
        self._process_id = 0

    def opened(self) -> None:
        """Records that this process uses the object. Raises RuntimeError if the object is inherited."""
        self.check()
        self._process_id = os.getpid()

    def closed(self) -> None:
        self._process_id = 0

    @property
    def is_parent(self) -> bool:
        """Whether the object was open in a parent of this process at the time of the fork."""
        return self._process_id not in (0, os.getpid())

    def check(self) -> None:
        """Raises RuntimeError if the object is inherited."""
        if self.is_parent:
            raise RuntimeError(
                f"{self._subject} was opened before a fork, and works only in the parent process: create the client "
                "and its caches, watches, leases and locks after the fork, for example in the worker's startup hook"
            )
