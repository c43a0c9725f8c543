"""Combines the backend's counters for the monitored prefixes with the index's numbers of keys.

Never compiled (`docs/internals/map.md`): background threads run this code, and compiled code does not yield the GIL.
"""

from __future__ import annotations

from raftkv_node.store.backend.prefix_metrics import MonitoredPrefixes, PrefixStats, prefix_end
from raftkv_node.store.mvcc.state import Mvcc


def prefix_stats(listed: MonitoredPrefixes, mvcc: Mvcc) -> dict[bytes, PrefixStats]:
    """Returns the metrics of every prefix, each including the longer prefixes under it. Safe on any thread."""
    usage = mvcc.backend.contents.prefix_usage
    assert usage is not None
    found = listed.stats(usage)
    with mvcc.lock:
        for prefix, stats in found.items():
            stats.keys = mvcc.index.live.count(prefix, prefix_end(prefix))
    return found
