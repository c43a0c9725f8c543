"""Automatic compaction: decides when to compact, and at which revision.

Every member samples the current revision, so that a new leader knows the age of past revisions. Only the leader
compacts. It uses the same command as a client.
"""

from __future__ import annotations

from collections import deque
from typing import Final, Protocol

from raftkv_node.config.node_config import NodeConfig

MAX_INTERVAL_SECONDS: Final = 3600.0
"""Maximum interval between periodic compactions. Below it, the interval equals the retention time."""
SAMPLES_PER_INTERVAL: Final = 10
"""Number of times that the current revision is sampled between two periodic compactions."""
REVISIONS_SECONDS: Final = 300.0
"""Interval between compactions in revision mode."""
FIRST_REVISION: Final = 1
"""The revision of an empty store. There is no history before it."""


class Retention(Protocol):
    """A policy that decides how much history is kept."""

    step_seconds: float
    """Interval between calls to `oldest`."""

    def oldest(self, now: float, revision: int) -> int:
        """Returns the oldest revision to keep, or 0 or less if no compaction is due. `revision` is the current one."""


class Periodic:
    """Retention policy that keeps the revisions younger than a given duration."""

    def __init__(self, seconds: float) -> None:
        self._seconds = seconds
        self.step_seconds = min(seconds, MAX_INTERVAL_SECONDS) / SAMPLES_PER_INTERVAL
        self._samples: deque[tuple[float, int]] = deque()
        """Samples of (time, revision). The first is at least as old as the retention time, once such a sample
        exists."""
        self._compact_at = 0.0

    def oldest(self, now: float, revision: int) -> int:
        samples = self._samples
        samples.append((now, revision))
        while len(samples) > 1 and now - samples[1][0] >= self._seconds:
            samples.popleft()
        if now - samples[0][0] < self._seconds or now < self._compact_at:
            return 0
        self._compact_at = now + self.step_seconds * (SAMPLES_PER_INTERVAL - 0.5)
        return samples[0][1]


class Revisions:
    """Retention policy that keeps a fixed number of revisions."""

    step_seconds = REVISIONS_SECONDS

    def __init__(self, revisions: int) -> None:
        self._revisions = revisions

    def oldest(self, now: float, revision: int) -> int:
        return revision - self._revisions


class AutoCompaction:
    """Schedules compactions according to a retention policy. Runs on the event loop thread."""

    def __init__(self, retention: Retention | None) -> None:
        self._retention = retention
        self._check_at = 0.0
        self._target = 0
        """The target revision. It is requested repeatedly until the store is compacted to it."""

    def tick(self, now: float, revision: int, compacted: int, leads: bool) -> int:
        """Returns the revision to compact at now, or 0 for none. A lost proposal is repeated at the next check."""
        retention = self._retention
        if retention is None or now < self._check_at:
            return 0
        self._check_at = now + retention.step_seconds
        self._target = max(self._target, retention.oldest(now, revision))
        return self._target if leads and self._target > max(compacted, FIRST_REVISION) else 0


def auto_compaction(config: NodeConfig) -> AutoCompaction:
    """Creates the compaction schedule from the flags. If no retention is set, it never compacts."""
    seconds, revisions = config.compaction_seconds, config.compaction_revisions
    return AutoCompaction(Periodic(seconds) if seconds else Revisions(revisions) if revisions else None)
