"""Records that a compaction has made unreachable, in the order in which they are taken off the disk: by revision.

Records lie there by revision, some ten to a page, and a page is written anew for each transaction that takes something
from it.  Key by key, the versions of one key that is written all the time lie on as many pages; in order, whole pages
become free.

The order also keeps a stop in between harmless.  Of each key the oldest records go first, a deletion after what it has
deleted: else a start would find the key as it was before.
"""

from __future__ import annotations

from heapq import heappop, heappush
from typing import Final, final

from mypy_extensions import i64, mypyc_attr

from .encoding import RECORD_ID, RECORD_ID_BYTES

_N: Final = RECORD_ID_BYTES
_pack: Final = RECORD_ID.pack


@final
@mypyc_attr(acyclic=True)
class Purge:
    """See the module's text.  For the turn.

    256 revisions are a *place*, and are kept together until their turn comes.  Nearly every record is a put that was
    the first change of its revision: of such a one a byte is kept.  No page becomes free before all keys were looked
    at, and the file grows meanwhile, so that `add` has to be quick.
    """

    __slots__ = ("_firsts", "_lowest", "_others", "waiting")

    def __init__(self) -> None:
        self._firsts: dict[int, bytearray] = {}
        """Of every place that waits: the last bytes of the revisions of such puts."""
        self._others: dict[int, bytearray] = {}
        """Whole ids."""
        self._lowest: list[int] = []
        self.waiting = 0
        """So many records."""

    def add(self, ids: bytes) -> None:
        """Some of one key, all that go."""
        at: i64 = 0
        while at < len(ids):
            place = _place(ids, at)
            firsts = self._firsts.get(place)
            if firsts is None:
                firsts = self._firsts[place] = bytearray()
                heappush(self._lowest, place)
            if ids[at + 8] or ids[at + 9] or ids[at + 10] or ids[at + 11]:
                self._others.setdefault(place, bytearray()).extend(ids[at : at + _N])
            else:
                firsts.append(ids[at + 7])
            at += _N
        self.waiting += len(ids) // _N

    def take(self, least: int) -> list[bytes]:
        """The ids of the next ones, so many at least if there are."""
        found: list[bytes] = []
        while self._lowest and len(found) < least:
            place = heappop(self._lowest)
            ids = [_pack(place << 8 | last, 0) for last in sorted(self._firsts.pop(place))]
            if place in self._others:
                others = bytes(self._others.pop(place))
                ids += [others[at : at + _N] for at in range(0, len(others), _N)]
                ids.sort()
            found += ids
        self.waiting -= len(found)
        return found


def _place(ids: bytes, start: i64) -> int:
    place: i64 = 0
    at = start
    while at < start + 7:
        place = place << 8 | ids[at]
        at += 1
    return int(place)
