"""Shrinks a series of operations to a minimal reproduction."""

from __future__ import annotations

from collections.abc import Callable, Sequence


def minimal_subset(numbers: Sequence[int], shows: Callable[[Sequence[int]], bool]) -> Sequence[int]:
    """Returns a subset of `numbers` that still satisfies `shows` and from which no number can be removed.

    The last number is always kept. Halves are removed first, then smaller and smaller chunks.
    """
    kept = list(numbers)
    size = len(kept) // 2
    while size:
        at = 0
        while at < len(kept) - 1:
            tried = kept[:at] + kept[min(at + size, len(kept) - 1) :]
            if shows(tried):
                kept = tried
            else:
                at += size
        size //= 2
    return kept
