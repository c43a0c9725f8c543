"""Timeouts for work that reads a whole database."""

from __future__ import annotations

from raftkv_node.util.scans import scan_timeout_seconds


def test_the_scan_timeout_is_not_extended_for_an_empty_database() -> None:
    assert scan_timeout_seconds(600.0, 0) == 600.0


def test_timeout_allows_for_a_30_gb_scan_on_a_slow_shared_disk() -> None:
    reading_seconds = 30e9 / 100e6
    assert scan_timeout_seconds(0.0, 30 * 10**9) > 4 * 4 * reading_seconds
