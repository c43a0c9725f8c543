"""A stopped clock for tests that compare the revisions which this process derives from the time."""

from raftkv_node.util import revisions

NOW = 1_800_000_000
CLOCK = 10**13
"""The clock's revision at `NOW`."""


def stop_clock(monkeypatch, unix_seconds=NOW):
    monkeypatch.setattr(revisions, "time", lambda: unix_seconds)
