"""Longest-prefix matching of keys against a fixed set of prefixes.

This module is compiled even though the backend thread also calls it. That thread passes one slice of records at a time,
which takes a tenth of a millisecond.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterable
from typing import Final, final

from raftkv_node.store.encoding import RECORD_ID_BYTES, record_key


@final
class PrefixMatcher:
    """A sorted set of prefixes for longest-prefix matching. Each prefix comes after the prefixes that enclose it."""

    def __init__(self, prefixes: Iterable[bytes]) -> None:
        self.all: Final[list[bytes]] = sorted(set(prefixes))
        self.parent: Final[list[int]] = []
        """For each prefix, the position of the longest other prefix that it starts with, or -1."""
        for i, prefix in enumerate(self.all):
            parent = i - 1
            while parent >= 0 and not prefix.startswith(self.all[parent]):
                parent = self.parent[parent]
            self.parent.append(parent)

    def longest(self, key: bytes) -> int:
        """Returns the position in `all` of the longest prefix of `key`, or -1 if none matches."""
        i = bisect_right(self.all, key) - 1
        while i >= 0 and not key.startswith(self.all[i]):
            i = self.parent[i]
        return i

    def sizes(self, records: list[tuple[bytes, bytes]]) -> tuple[list[int], list[int]]:
        """Returns the record counts and byte totals per longest matching prefix.

        The last element of each list covers the records that match no prefix.
        """
        counts = [0] * (len(self.all) + 1)
        sizes = [0] * (len(self.all) + 1)
        for _, data in records:
            i = self.longest(record_key(data))
            counts[i] += 1
            sizes[i] += len(data) + RECORD_ID_BYTES
        return counts, sizes
