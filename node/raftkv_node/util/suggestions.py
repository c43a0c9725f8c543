"""Suggests the intended name for a misspelled flag, variable or command."""

from __future__ import annotations

from collections.abc import Iterable
from difflib import get_close_matches


def did_you_mean(name: str, known: Iterable[str]) -> str:
    """Returns a "; did you mean ...?" suffix with the closest known name, or an empty string if none is similar."""
    found = get_close_matches(name, known, n=1)
    return f"; did you mean {found[0]}?" if found else ""
