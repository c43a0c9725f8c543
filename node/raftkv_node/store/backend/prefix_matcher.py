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
class Prefixes:
    """A sorted set of prefixes for longest-prefix matching. Each prefix comes after the prefixes that enclose it."""

    def __init__(self, prefixes: Iterable[bytes]) -> None:
        self.all: Final[list[bytes]] = sorted(set(prefixes))
        self.wider: Final[list[int]] = []
        """For each prefix, the position of the longest other prefix that it starts with, or -1."""
        for at, prefix in enumerate(self.all):
            wider = at - 1
            while wider >= 0 and not prefix.startswith(self.all[wider]):
                wider = self.wider[wider]
            self.wider.append(wider)

    def longest(self, key: bytes) -> int:
        """Returns the position in `all` of the longest prefix of `key`, or -1 if none matches."""
        at = bisect_right(self.all, key) - 1
        while at >= 0 and not key.startswith(self.all[at]):
            at = self.wider[at]
        return at

    def sizes(self, records: list[tuple[bytes, bytes]]) -> tuple[list[int], list[int]]:
        """Returns the record counts and byte totals per longest matching prefix.

        The last element of each list covers the records that match no prefix.
        """
        numbers = [0] * (len(self.all) + 1)
        sizes = [0] * (len(self.all) + 1)
        for _, data in records:
            at = self.longest(record_key(data))
            numbers[at] += 1
            sizes[at] += len(data) + RECORD_ID_BYTES
        return numbers, sizes
