"""A simulated member's data volume. It holds the backend, the log, the ballast and the files of another process."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

from raftkv_node.adr.free_space import Usage
from raftkv_node.adr.volume import Volume

UNIT_BYTES = 2 << 20
TOTAL_BYTES = 32 * UNIT_BYTES
"""The size is not scaled, because the backend's pages are not."""


class SimVolume(Volume):
    """Runs the production ballast policy on numbers. It outlives the member's process."""

    def __init__(self, directory: Path, used_bytes: Callable[[], int]) -> None:
        super().__init__(directory)
        self._used_bytes = used_bytes
        self._ballast_bytes = 0
        self._limit_bytes: int | None = None
        """The space that other processes leave to the member, or None if the volume never fills."""

    def leave(self, units: float | None) -> None:
        """Lets other processes take all space except `units`, including the ballast. None frees their space."""
        self._limit_bytes = None if units is None else self._used_bytes() + int(units * UNIT_BYTES)
        self._ballast_bytes = min(self._ballast_bytes, self.available_bytes())

    def available_bytes(self) -> int:
        return TOTAL_BYTES if self._limit_bytes is None else self._limit_bytes - self._used_bytes()

    def usage(self) -> Usage:
        return Usage(TOTAL_BYTES, max(self.available_bytes() - self._ballast_bytes, 0))

    def ballast_bytes(self) -> int:
        return self._ballast_bytes

    def _resize(self, size_bytes: int) -> None:
        self._ballast_bytes, self._regrow_at = size_bytes, 0.0  # The delay would depend on the real clock.
