"""Searches for the maximum number of Kubernetes nodes that a cluster can sustain, to within 10%."""

from __future__ import annotations

import sys
from collections.abc import Callable

from raftkv_node.bench.nodes import Compactor, HeartbeatResult, Heartbeats, run_heartbeats
from raftkv_node.bench.runner import IntervalCallback, Size
from raftkv_node.remote.target import Target, TargetError

MAX_NODES = 5_000_000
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
    on_interval: IntervalCallback | None = None,
    interval_seconds: float = 1.0,
) -> HeartbeatResult | None:
    """Returns the result of the passing trial with the most nodes, or None if no trial passed.

    A failed trial is retried once, because other activity on the machine can easily distort the 99.9th percentile.
    """
    compactor = Compactor(target, heartbeats.prefix)
    sustained: dict[int, HeartbeatResult] = {}

    def sustains(nodes: int) -> bool:
        for _ in range(_ATTEMPTS):
            beats = Heartbeats(nodes, heartbeats.api_servers, heartbeats.page, heartbeats.prefix)
            try:
                result = run_heartbeats(
                    target, beats, size, compactor=compactor, on_interval=on_interval, interval_seconds=interval_seconds
                )
            except TargetError as error:
                if not sustained:
                    raise
                print(f"{nodes:,} nodes: {error}: too many", file=sys.stderr)  # for example, a full database
                return False
            if result.outcome.interrupted:
                raise KeyboardInterrupt
            passed = result.within(p999_seconds)
            print(f"{nodes:,} nodes: {result.summary()}{'' if passed else ': too many'}", file=sys.stderr)
            if passed:
                sustained[nodes] = result
                return True
        return False

    return sustained.get(search_maximum(sustains, _FIRST_GUESS, MAX_NODES))
