"""Counts how often each mechanism of a member really ran, alone and in pairs.

Two mechanisms form a pair when both ran in the same window. The harness chooses the window, for example one second.
The counts are a flat `Counter`, so that the counts of processes and runs can be added and stored as JSON.
"""

from __future__ import annotations

import contextlib
import functools
import itertools
import pkgutil
from collections import Counter
from collections.abc import Callable, Collection, Iterator, Mapping
from typing import Any
from unittest.mock import patch

PREFIX = "ran: "
"""Starts the name of each count, so that the counts can share a `Counter` with others."""
MAX_LISTED_PAIRS = 20

PROBES: Mapping[str, str] = {
    "paused entry": "store.budget:Budget.spend?",
    "compressed request": "server.consensus.compression:Compressor._compress?",
    "deferred response": "server.services.frontend:Frontend.respond_later",
    "prefetch": "server.consensus.prefetch:Prefetcher._fetch",
    "cold range": "server.services.worker_reads:WorkerReads.submit",
    "cached transaction": "store.store:Store.cached_txn?",
    "cached past record": "store.mvcc.cache:ValueCache.past?",
    "cache admission": "store.mvcc.cache:ValueCache._admits?",
    "cold key": "server.services.worker_reads:WorkerReads.submit_keys",
    "response in parts": "server.streams.chunked_ranges:ChunkedRanges._send_chunk",
    "range stream": "server.streams.range_streams:RangeStreams._send_chunk",
    "watch replay from memory": "store.watch.catch_up:CatchUp.deliver_cached?",
    "watch replay": "store.watch.resync_job:ResyncJob.run",
    "large transaction queued": "server.fairness.large_txns:LargeTxns.serve",
    "write held back": "server.fairness.writes:FairWrites.may_release?",
    "history purge": "store.mvcc.purge:Purge.take",
    "defragmentation": "store.backend.database:Backend.use",
    "lease expiry": "server.leases.lessor:Lessor._expired",
    "lease checkpoint": "server.leases.lessor:Lessor._checkpoint",
    "snapshot installed": "server.snapshots.receiver:SnapshotReceiver.installed",
    "corruption check": "server.services.corruption:CorruptionChecks.handle_hash_request",
    "scrub": "server.integrity.damage.scrubber:Scrubber._advanced",
    "digest comparison": "server.integrity.divergence.digests:DigestComparison.serve",
    "repair": "server.integrity.report:Report.repaired",
    "database quota": "server.consensus.quota:Quota.refused",
    "authorized call": "server.services.auth_gate:AuthGate.identify",
    "audit record": "server.request_logs.audit_log:AuditLog._write",
}
"""The method of `raftkv_node` whose call proves that a mechanism ran. With "?", its result must also be true."""


class Coverage:
    """Collects the counts of one run."""

    def __init__(self) -> None:
        self.counts: Counter[str] = Counter()
        self._window: set[str] = set()

    def ran(self, mechanism: str, times: int = 1) -> None:
        """Records that a mechanism ran in the current window."""
        if times:
            self.counts[PREFIX + mechanism] += times
            self._window.add(mechanism)

    def close_window(self) -> None:
        """Counts each pair of mechanisms that ran since the previous call."""
        window, self._window = self._window, set()
        self.counts.update(PREFIX + pair for pair in _pairs(window))


@contextlib.contextmanager
def probed(ran: Callable[[str], None]) -> Iterator[None]:
    """Calls `ran` whenever a mechanism of `PROBES` runs in this process, whose server and store must be interpreted."""

    def probe(mechanism: str, method: Callable[..., Any], needs_result: bool) -> Callable[..., Any]:
        @functools.wraps(method)
        def counted(*arguments: Any, **options: Any) -> Any:
            result = method(*arguments, **options)
            if not needs_result or result:
                ran(mechanism)
            return result

        return counted

    with contextlib.ExitStack() as stack:
        for mechanism, path in PROBES.items():
            owner_name, _, name = path.removesuffix("?").rpartition(".")
            owner = pkgutil.resolve_name(f"raftkv_node.{owner_name}")
            stack.enter_context(patch.object(owner, name, probe(mechanism, getattr(owner, name), path.endswith("?"))))
        yield


def never_ran(counts: Mapping[str, int], mechanisms: Collection[str]) -> list[str]:
    """Returns the mechanisms without a count. The long form of a harness fails if there are any."""
    return [mechanism for mechanism in mechanisms if not counts.get(PREFIX + mechanism)]


def report(counts: Mapping[str, int], mechanisms: Collection[str]) -> str:
    """Returns a table with each mechanism's count and its rarest pair, followed by the pairs that never ran."""
    width = max(map(len, mechanisms))
    lines = [f"{'mechanism':<{width}}  {'ran':>10}  paired with  rarest pair (windows)"]
    for mechanism in mechanisms:
        others = [other for other in mechanisms if other != mechanism]
        paired = [(n, other) for other in others if (n := counts.get(PREFIX + _pairs((mechanism, other))[0], 0))]
        rarest = "{1} ({0:,})".format(*min(paired)) if paired else "-"
        share = f"{len(paired)} of {len(others)}"
        lines.append(f"{mechanism:<{width}}  {counts.get(PREFIX + mechanism, 0):>10,}  {share:>11}  {rarest}")
    pairs = _pairs(mechanisms)
    missing = never_ran(counts, pairs)
    lines.append(f"{len(pairs) - len(missing)} of {len(pairs)} pairs ran together")
    lines += [f"  never: {pair}" for pair in missing[:MAX_LISTED_PAIRS]]
    if len(missing) > MAX_LISTED_PAIRS:
        lines.append(f"  and {len(missing) - MAX_LISTED_PAIRS} more")
    return "\n".join(lines)


def _pairs(mechanisms: Collection[str]) -> list[str]:
    return [" + ".join(pair) for pair in itertools.combinations(sorted(mechanisms), 2)]
