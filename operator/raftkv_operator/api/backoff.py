"""The one formula for exponential backoff."""

from __future__ import annotations

from typing import Final

_MAX_DOUBLINGS: Final = 32
"""Exceeds every limit in use. Without a maximum, the power would overflow a float after 1,024 failures."""


def backoff_seconds(failures: int, first_seconds: float, limit_seconds: float) -> float:
    """Returns the pause after a number of consecutive failures. It doubles from the first value up to the limit."""
    return min(first_seconds * 2.0 ** min(failures - 1, _MAX_DOUBLINGS), limit_seconds)
