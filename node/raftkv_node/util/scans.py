"""Timeouts for work that reads a whole database."""

from __future__ import annotations

from typing import Final

SLOWEST_BYTES_PER_SECOND: Final = 5 << 20
"""The slowest rate at which a scan still succeeds. Scans pause for up to three quarters of the time, and they share the
disk with clients."""


def scan_timeout_seconds(base_seconds: float, database_bytes: int) -> float:
    """Returns `base_seconds` plus the time that a slow scan of `database_bytes` takes."""
    return base_seconds + database_bytes / SLOWEST_BYTES_PER_SECOND
