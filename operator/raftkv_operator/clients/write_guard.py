"""A guard that blocks this process's writes while it is not the elected operator.

A Lease does not provide fencing: a request that is in flight when the Lease expires still arrives. Safety therefore
depends on the preconditions of each write. This guard only keeps two operators from doing the same work.
"""

from __future__ import annotations

import math
import time
from collections.abc import Callable

NOT_LEADING = "request not sent: this operator no longer holds the leader election Lease"


class WriteGuard:
    """Time-limited permission to write, checked before every write.

    It expires without any action by the process, so a process that was suspended no longer has it when it resumes.
    """

    def __init__(self, clock: Callable[[], float] = time.monotonic) -> None:
        self._clock = clock
        self._until = math.inf

    def extend(self, until: float) -> None:
        """Grants the permission until ``until``, a reading of the clock that was passed to the constructor."""
        self._until = until

    def withdraw(self) -> None:
        """Revokes the permission immediately."""
        self._until = -math.inf

    def holds(self) -> bool:
        """Returns whether this process may write now."""
        return self._clock() < self._until
