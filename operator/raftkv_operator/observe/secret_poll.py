"""Detects changes of Secrets, which the operator may neither list nor watch."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from datetime import datetime, timedelta
from typing import Final

from raftkv_operator.api.types import Object

SUPPLIED_INTERVAL: Final = timedelta(seconds=15)
"""Minimum time between two polls of the Secrets that users or cert-manager write."""
GENERATED_INTERVAL: Final = timedelta(seconds=105)
"""The same for the operator's own Secrets. With a pass every ten seconds, a deletion is noticed within two minutes."""


class SecretPoll:
    """Compares a group of Secrets with their state at one read. A missing Secret is None."""

    def __init__(self, found: Mapping[str, Object | None], interval: timedelta, now: datetime) -> None:
        self._versions = {name: _version(raw) for name, raw in found.items()}
        self._interval, self._polled_at = interval, now

    async def finds_change(self, get: Callable[[str], Awaitable[Object | None]], now: datetime) -> bool:
        """Returns whether a Secret was created, changed or deleted. Returns False until the interval has passed."""
        if abs(now - self._polled_at) < self._interval:
            return False
        for name, version in self._versions.items():
            if _version(await get(name)) != version:
                return True
        self._polled_at = now
        return False


def _version(raw: Object | None) -> str:
    return str(raw["metadata"]["resourceVersion"]) if raw is not None else ""
