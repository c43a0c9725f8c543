"""Rebuilds a damaged table of items from the member's own copy and a peer's copy (D29).

Items have only one checksum per table. The peer's table may be at another applied index, or be damaged elsewhere. The
repair therefore searches for those differences between the copies that restore the member's own checksum.

Never compiled (`docs/internals/map.md`): background threads run this code, and compiled code does not yield the GIL.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from itertools import accumulate

from raftkv_node._engine import item_sum
from raftkv_node.store.encoding import MASK64

Items = Mapping[bytes, bytes]


def find_corrections(table: bytes, own: Items, other: Items, expected_sum: int) -> dict[bytes, bytes | None] | None:
    """Returns changes that give `own` the expected sum, or None if it finds none. A value of None deletes the key."""

    def share(items: Items, key: bytes) -> int:
        return item_sum(table, key, items[key]) if key in items else 0

    keys = sorted(key for key in own.keys() | other.keys() if own.get(key) != other.get(key))
    missing = (expected_sum - sum(share(own, key) for key in own)) & MASK64
    chosen = _choose([(share(other, key) - share(own, key)) & MASK64 for key in keys], missing)
    return None if chosen is None else {keys[at]: other.get(keys[at]) for at in chosen}


def _choose(amounts: list[int], total: int) -> Sequence[int] | None:
    """Returns the positions of amounts that add up to `total`.

    It tries consecutive ones, which a damaged value or page causes, and pairs, which a damaged key causes.
    """
    starts: dict[int, int] = {}
    for end, running in enumerate(accumulate(amounts, initial=0)):
        starts[running & MASK64] = end
        if (start := starts.get((running - total) & MASK64)) is not None:
            return range(start, end)
    earlier: dict[int, int] = {}
    for second, amount in enumerate(amounts):
        if (first := earlier.get((total - amount) & MASK64)) is not None:
            return first, second
        earlier[amount] = second
    return None
