"""Tests of third-party clients that pass on etcd but fail on RaftKV."""

from __future__ import annotations

KNOWN: dict[tuple[str, str], str] = {}
"""The reason for each failure, by (suite, test)."""
