"""Tests of other people's clients that pass on etcd and not here, each with its reason."""

from __future__ import annotations

KNOWN: dict[tuple[str, str], str] = {}
"""(suite, test) to why it is so."""
