"""Makes a series of operations as short as what it shows allows."""

from __future__ import annotations

from collections.abc import Callable, Sequence


def fewest(numbers: Sequence[int], shows: Callable[[Sequence[int]], bool]) -> Sequence[int]:
    """A part of the numbers that still shows it, and of which none can be left out; the last always stays.

    Halves are left out first, then ever smaller pieces.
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
