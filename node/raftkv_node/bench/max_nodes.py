"""Searches for the maximum number of Kubernetes nodes that a cluster can sustain, to within 10%."""

from __future__ import annotations

import sys
from collections.abc import Callable

from raftkv_node.bench.nodes import Compactor, Heard, Heartbeats, hear
from raftkv_node.bench.runner import Size, Watching
from raftkv_node.remote.target import Target, TargetError

MOST_NODES = 5_000_000
_FIRST_GUESS = 20_000
_FEWEST = 100
_CLOSE_ENOUGH = 1.1
_TRIES = 2


def most(carries: Callable[[int], bool], guess: int, limit: int) -> int:
    """Returns the largest count for which `carries` is true, to within 10%, or 0 if even 100 fails.

    The search doubles or halves `guess` until one count passes and another fails, and then bisects between them.
    """
    low, high, at = 0, limit + 1, min(guess, limit)
    while True:
        if carries(at):
            low = at
        else:
            high = at
        if high > limit:
            if low == limit:
                return low
            at = min(2 * low, limit)
        elif low == 0:
            if high <= _FEWEST:
                return 0
            at = max(high // 2, _FEWEST)
        else:
            at = _rounded((low * high) ** 0.5)
            if high <= low * _CLOSE_ENOUGH or at in (low, high):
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
    watching: Watching | None = None,
    look_seconds: float = 1.0,
) -> Heard | None:
    """Returns the result of the passing trial with the most nodes, or None if no trial passed.

    A failed trial is retried once, because other activity on the machine can easily distort the 99.9th percentile.
    """
    compactor = Compactor(target, heartbeats.prefix)
    carried: dict[int, Heard] = {}

    def carries(nodes: int) -> bool:
        for _ in range(_TRIES):
            beats = Heartbeats(nodes, heartbeats.api_servers, heartbeats.page, heartbeats.prefix)
            try:
                heard = hear(target, beats, size, compactor=compactor, watching=watching, look_seconds=look_seconds)
            except TargetError as error:
                if not carried:
                    raise
                print(f"{nodes:,} nodes: {error}: too many", file=sys.stderr)  # for example, a full database
                return False
            if heard.outcome.interrupted:
                raise KeyboardInterrupt
            passed = heard.within(p999_seconds)
            print(f"{nodes:,} nodes: {heard.in_short()}{'' if passed else ': too many'}", file=sys.stderr)
            if passed:
                carried[nodes] = heard
                return True
        return False

    return carried.get(most(carries, _FIRST_GUESS, MOST_NODES))
