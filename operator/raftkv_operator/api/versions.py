"""Comparison of versions by the precedence rules of Semantic Versioning 2.0.0."""

from __future__ import annotations

import re
from functools import lru_cache
from typing import Final

_VERSION: Final = re.compile(r"(\d+)\.(\d+)\.(\d+)(?:-([0-9A-Za-z.-]+))?(?:\+.*)?")

Core = tuple[int, int, int]
Identifier = tuple[bool, int, str]
"""Sort key of one pre-release identifier: (is alphanumeric, numeric value, text). Numeric identifiers sort first."""


@lru_cache(maxsize=256)
def _parsed(version: str) -> tuple[Core, bool, tuple[Identifier, ...]] | None:
    """Returns the sort key of a version, or None if it is not a semantic version.

    A release sorts after its pre-releases. Build metadata is ignored.
    """
    found = _VERSION.fullmatch(version)
    if found is None:
        return None
    major, minor, patch, before = found.groups()
    parts = before.split(".") if before is not None else ()
    identifiers = tuple((not p.isdecimal(), int(p) if p.isdecimal() else 0, p) for p in parts)
    return (int(major), int(minor), int(patch)), before is None, identifiers


def older(version: str, other: str) -> bool:
    """Returns whether version ``version`` precedes ``other``. Returns False if either is not a semantic version."""
    first, second = _parsed(version), _parsed(other)
    return first is not None and second is not None and first < second


def latest(versions: list[str]) -> str:
    """Returns the highest of the valid versions in the list, or an empty string if there is none."""
    known = [version for version in versions if _parsed(version) is not None]
    return max(known, key=lambda version: _parsed(version) or ((0, 0, 0), False, ()), default="")


def leads_to(before: str, release: str) -> bool:
    """Returns whether ``before`` is a pre-release with the same major, minor and patch numbers as ``release``."""
    first, second = _parsed(before), _parsed(release)
    return first is not None and second is not None and first[0] == second[0] and not first[1]
