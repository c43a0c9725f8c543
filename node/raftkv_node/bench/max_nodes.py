"""Searches for the maximum number of Kubernetes nodes that a cluster can sustain, to within 10%."""

from __future__ import annotations

import sys
from collections.abc import Callable
from dataclasses import replace

from raftkv_node.bench.nodes import Compactor, HeartbeatResult, Heartbeats, run_heartbeats
from raftkv_node.bench.options import MAX_NODES
from raftkv_node.bench.runner import IntervalCallback, Size
from raftkv_node.bench.target import Target
from raftkv_node.remote.client import RemoteError

_FIRST_GUESS = 20_000
_MIN_NODES = 100
_PRECISION = 1.1
_ATTEMPTS = 2


def search_maximum(sustains: Callable[[int], bool], guess: int, limit: int) -> int:
    """Returns the largest count for which `sustains` is true, to within 10%, or 0 if even 100 fails.

    The search doubles or halves `guess` until one count passes and another fails, and then bisects between them.
    """
    low, high, at = 0, limit + 1, min(guess, limit)
    while True:
        if sustains(at):
            low = at
        else:
            high = at
        if high > limit:
            if low == limit:
                return low
            at = min(2 * low, limit)
        elif low == 0:
            if high <= _MIN_NODES:
                return 0
            at = max(high // 2, _MIN_NODES)
        else:
            at = _rounded((low * high) ** 0.5)
            if high <= low * _PRECISION or at in (low, high):
                return low


def _rounded(number: float) -> int:
    """Rounds to two significant digits, because the measurement is no more precise than that."""
    step = 10 ** max(0, len(str(int(number))) - 2)
    return int(round(number / step) * step)


def find(
    target: Target,
    heartbeats: Heartbeats,
    size: Size,
    p999_seconds: float,
    *,
    confirm_seconds: float | None = None,
    on_interval: IntervalCallback | None = None,
    interval_seconds: float = 1.0,
) -> HeartbeatResult | None:
    """Returns the result of the passing trial with the most nodes, or None if no trial passed.

    A failed trial is retried once, because other activity on the machine can easily distort the 99.9th percentile.

    If `confirm_seconds` is set, the short trials only provide the upper limit for a second search with trials of that
    length. A long trial is not retried. It stops as soon as it cannot pass, and it fails if a compaction fails.
    """
    compactor = Compactor(target, heartbeats.prefix)
    sustained: dict[int, HeartbeatResult] = {}

    def sustains(nodes: int, *, long: bool = False) -> bool:
        label = f"{nodes:,} nodes{', long trial' if long else ''}"
        for _ in range(1 if long else _ATTEMPTS):
            try:
                result = run_heartbeats(
                    target,
                    replace(heartbeats, nodes=nodes),
                    replace(size, duration_seconds=confirm_seconds) if long else size,
                    compactor=compactor,
                    on_interval=on_interval,
                    interval_seconds=interval_seconds,
                    stop_above_p999_seconds=p999_seconds if long else None,
                )
            except RemoteError as error:
                if not sustained:
                    raise
                print(f"{label}: {error}: too many", file=sys.stderr)  # for example, a full database
                return False
            if result.outcome.interrupted:
                raise KeyboardInterrupt
            passed = result.within(p999_seconds) and (not long or compactor.enabled)
            print(f"{label}: {result.summary()}{'' if passed else ': too many'}", file=sys.stderr)
            if passed:
                sustained[nodes] = result
                return True
        return False

    def confirms(nodes: int) -> bool:
        compactor.enabled = True  # A compaction may have timed out in an earlier trial that overloaded the store.
        return sustains(nodes, long=True)

    found = search_maximum(sustains, _FIRST_GUESS, MAX_NODES)
    if found and confirm_seconds is not None:
        found = search_maximum(confirms, found, found)
    return sustained.get(found)
