"""Parses durations and times, for all commands.

durationpy is not used, because it would accept settings that etcd rejects. For example, it reads ``5mm`` as 150 days.
"""

from __future__ import annotations

import re
from contextlib import suppress
from datetime import UTC, datetime
from typing import Final

_NANOSECONDS: Final = {"ns": 1, "us": 1e3, "\u00b5s": 1e3, "ms": 1e6, "s": 1e9, "m": 60e9, "h": 3600e9, "d": 86400e9}
_TERM: Final = re.compile(r"(\d+\.?\d*|\.\d+)(ns|us|\u00b5s|ms|s|m|h|d)")
_FLOAT_WITH_OPTIONAL_UNIT: Final = re.compile(r"(.*?)(ms|s|m|h|)", re.DOTALL)


def parse_duration(text: str, *, days: bool = False, plain_seconds: bool = False) -> float:
    """Parses a duration in Go's syntax, such as ``100ms``, ``1.5s``, ``1h30m`` or ``0``, and returns it in seconds.

    `days` also allows the unit ``d``. `plain_seconds` also allows any floating-point number, with one unit or without
    a unit. Both are off for a member's settings, which must mean the same as in etcd.

    Raises:
        ValueError: the text is not a duration.
    """
    if text.strip() == "0":
        return 0.0
    terms = _TERM.findall(text)
    if terms and "".join(number + unit for number, unit in terms) == text.strip() and (days or "d" not in text):
        return sum(float(number) * _NANOSECONDS[unit] for number, unit in terms) / 1e9
    if plain_seconds and (match := _FLOAT_WITH_OPTIONAL_UNIT.fullmatch(text)):
        with suppress(ValueError):
            return float(match[1]) * _NANOSECONDS[match[2] or "s"] / 1e9
    raise ValueError(f"{text!r} is not a duration such as {'5s, 12h or 7d' if days else '100ms'}")


def parse_time(text: str) -> int:
    """Parses an ISO 8601 time into Unix milliseconds. The zone defaults to UTC. Raises `ValueError` if it is
    invalid."""
    found = datetime.fromisoformat(text)
    return round((found if found.tzinfo is not None else found.replace(tzinfo=UTC)).timestamp() * 1000)
