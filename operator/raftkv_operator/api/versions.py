"""Comparison of versions by the precedence rules of Semantic Versioning 2.0.0."""

from __future__ import annotations

import re
from functools import lru_cache

from semver import Version


@lru_cache(maxsize=256)
def _parsed(version: str) -> Version | None:
    """Returns None for text that is not a version. The CRD allows leading zeros, which the standard forbids."""
    try:
        return Version.parse(re.sub(r"\b0+(?=\d+\b)", "", version))
    except ValueError:
        return None


@lru_cache(maxsize=256)
def older(version: str, other: str) -> bool:
    """Returns whether version ``version`` precedes ``other``. Returns False if either is not a semantic version."""
    first, second = _parsed(version), _parsed(other)
    return first is not None and second is not None and first < second


def latest(versions: list[str]) -> str:
    """Returns the highest of the valid versions in the list, or an empty string if there is none."""
    known = {parsed: version for version in reversed(versions) if (parsed := _parsed(version)) is not None}
    return known[max(known)] if known else ""


def leads_to(before: str, release: str) -> bool:
    """Returns whether ``before`` is a pre-release with the same major, minor and patch numbers as ``release``."""
    first, second = _parsed(before), _parsed(release)
    if first is None or second is None:
        return False
    return first.prerelease is not None and first.finalize_version() == second.finalize_version()
