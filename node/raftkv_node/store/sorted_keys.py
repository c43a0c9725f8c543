"""A sorted set of keys, optimized for many insertions and few but large range reads.

Keys are stored in consecutive chunks, with a separate table of each chunk's first key, so two binary searches find a
position. Range counts use the cumulative chunk lengths. These are recomputed on the first query after a change, at one
addition per chunk.

A new key is sorted in two batched steps. It stays in `fresh` until an ordered query arrives, or until
`MERGE_THRESHOLD_KEYS` keys have accumulated and the caller merges them. It is then appended to its chunk, which is
sorted when it is read or has `UNSORTED_KEYS` unsorted keys. A binary search per key would take more than twice as long,
because every comparison is a CPU cache miss.

Never compiled (`docs/internals/map.md`): background threads run this code, and compiled code does not yield the GIL.
"""

from __future__ import annotations

import threading
from bisect import bisect_left, bisect_right, insort
from collections.abc import Iterable, Iterator
from itertools import accumulate, chain, islice
from typing import Final, NoReturn

from raftkv_node.store.errors import IndexBroken

CHUNK_KEYS: Final = 1024
"""A chunk is split at twice this length."""
MERGE_THRESHOLD_KEYS: Final = 1024
UNSORTED_KEYS: Final = 512
_BISECTED_SHARE: Final = 48
"""If fewer than one in this many keys of a chunk are unsorted, they are inserted individually. A full sort would touch
every key."""
MAX_SORT_KEYS: Final = 20_000
"""Maximum keys to sort in one call. A sort holds the GIL throughout, and the index of an incoming snapshot is built
while the event loop runs."""


def partition_keys(keys: Iterable[bytes]) -> list[list[bytes]]:
    """Partitions `keys` into unsorted parts, where each part's keys sort before the next part's.

    A small input is returned as one part. A large input is split so that each part can be sorted quickly.
    """
    all_keys = list(keys)
    if len(all_keys) <= MAX_SORT_KEYS:
        return [all_keys]
    # Sampled keys are the boundaries. The target size is half the maximum, to allow for sampling error.
    sample = sorted(all_keys[:: max(1, len(all_keys) // MAX_SORT_KEYS)])
    boundaries = sample[:: max(1, len(sample) * MAX_SORT_KEYS // (2 * len(all_keys)))]
    parts: list[list[bytes]] = [[] for _ in range(len(boundaries) + 1)]
    for key in all_keys:
        parts[bisect_right(boundaries, key)].append(key)
    return parts


def _chunked(ordered: Iterator[bytes]) -> list[list[bytes]]:
    return list(iter(lambda: list(islice(ordered, CHUNK_KEYS)), []))


def _split(chunk: list[bytes]) -> list[list[bytes]]:
    """Splits a chunk into equal pieces of at least `CHUNK_KEYS` keys.

    Equal pieces avoid leaving a small extra chunk after every full one.
    """
    pieces = len(chunk) // CHUNK_KEYS
    return [chunk[len(chunk) * i // pieces : len(chunk) * (i + 1) // pieces] for i in range(pieces)]


class SortedKeys:
    """A set of keys in byte order. An end of `None` means unbounded.

    A writer needs exclusive access. Readers may run concurrently, even though reading sorts keys. An internal lock
    handles that, because the event loop reads without the store's lock while workers read with it.
    """

    __slots__ = ("_chunks", "_failure", "_firsts", "_ranks", "_read_lock", "_unsorted", "fresh")

    def __init__(self) -> None:
        self._chunks: list[list[bytes]] = []
        self._firsts: list[bytes] = []
        self._unsorted: list[int] = []
        """For each chunk, the number of unsorted keys at its end."""
        self.fresh: dict[bytes, None] = {}
        """New keys that await merging, in insertion order. They are often nearly sorted, which makes sorting fast. The
        hot path inserts here directly. The keys must not already be in the set."""
        self._ranks: list[int] | None = None
        self._read_lock = threading.Lock()
        self._failure: Exception | None = None
        """The exception that interrupted a merge or a sort. Reads do both, and must not continue on a partial set."""

    def __len__(self) -> int:
        """Stores nothing. Counts that were cached during a write would make later ranges omit keys."""
        with self._read_lock:
            ranks = self._ranks
            return (sum(map(len, self._chunks)) if ranks is None else ranks[-1]) + len(self.fresh)

    def __bool__(self) -> bool:
        return bool(self._chunks or self.fresh)

    def add(self, key: bytes) -> None:
        """Adds a key that is not in the set."""
        self.fresh[key] = None

    def remove(self, key: bytes) -> None:
        """Removes a key that is in the set."""
        if key in self.fresh:
            del self.fresh[key]
            return
        i = bisect_right(self._firsts, key) - 1
        chunk = self._sorted(i) if i >= 0 else []
        position = bisect_left(chunk, key)
        if position == len(chunk) or chunk[position] != key:
            raise KeyError(key)
        del chunk[position]
        self._ranks = None
        if not chunk:
            self._replace(i, i + 1, [])
        elif position == 0:
            self._firsts[i] = chunk[0]

    def remove_run(self, keys: list[bytes]) -> None:
        """Removes a non-empty sorted list of keys that are consecutive in the set."""
        self.merge()
        begin = max(bisect_right(self._firsts, keys[0]) - 1, 0)
        end = bisect_right(self._firsts, keys[-1])
        first, last = self._sorted(begin), self._sorted(end - 1)
        remaining = first[: bisect_left(first, keys[0])] + last[bisect_right(last, keys[-1]) :]
        if sum(map(len, self._chunks[begin:end])) - len(remaining) != len(keys):
            raise KeyError(keys[0])
        self._replace(begin, end, [remaining] if 0 < len(remaining) < 2 * CHUNK_KEYS else _chunked(iter(remaining)))

    def build(self, keys: Iterable[bytes]) -> None:
        """Replaces the whole set."""
        self._replace(0, len(self._chunks), _chunked(chain.from_iterable(map(sorted, partition_keys(keys)))))
        self.fresh.clear()

    def _replace(self, begin: int, end: int, pieces: list[list[bytes]]) -> None:
        """Replaces the chunks [begin, end) with the sorted chunks `pieces`."""
        self._chunks[begin:end] = pieces
        self._firsts[begin:end] = [piece[0] for piece in pieces]
        self._unsorted[begin:end] = [0] * len(pieces)
        self._ranks = None

    def _sorted(self, i: int) -> list[bytes]:
        """Returns the chunk at position `i`, sorting it first if needed."""
        chunk, unsorted = self._chunks[i], self._unsorted[i]
        if unsorted:
            self._unsorted[i] = 0
            try:
                if unsorted * _BISECTED_SHARE >= len(chunk):
                    chunk.sort()
                else:
                    keys = chunk[-unsorted:]
                    del chunk[-unsorted:]
                    for key in keys:
                        insort(chunk, key)
            except Exception as error:
                self._fail(error)
        return chunk

    def _fail(self, error: Exception) -> NoReturn:
        self._failure = error
        raise IndexBroken(f"a change of the key index was interrupted by {type(error).__name__}") from error

    def copy_chunks(self) -> list[list[bytes]]:
        """Returns a copy of the keys in short lists. The lists are in order, but the keys within a list are not."""
        with self._read_lock:
            self.merge()
            return [chunk.copy() for chunk in self._chunks]

    def free_incrementally(self) -> None:
        """Frees the set one chunk at a time. The set must no longer be in use."""
        while self._chunks:
            self._chunks.pop()
        self._firsts, self._unsorted = [], []

    def merge(self) -> None:
        """Moves the keys in `fresh` into their chunks. Raises `IndexBroken` if this or an earlier change fails."""
        if self._failure is not None:
            self._fail(self._failure)
        if not self.fresh:
            return
        keys = sorted(self.fresh)
        self.fresh.clear()
        try:
            self.add_run(keys)
        except Exception as error:
            self._fail(error)

    def add_run(self, keys: list[bytes]) -> None:
        """Adds a sorted list of keys that are not in the set."""
        self._ranks = None
        chunks, firsts, unsorted = self._chunks, self._firsts, self._unsorted
        if not chunks:
            self._replace(0, 0, _chunked(iter(keys)))
            return
        if keys and keys[0] < firsts[0]:
            firsts[0] = keys[0]
        position, count, i = 0, len(keys), 0
        while position < count:
            i = bisect_right(firsts, keys[position], i) - 1
            end = bisect_left(keys, firsts[i + 1], position) if i + 1 < len(firsts) else count
            chunks[i] += keys[position:end]
            unsorted[i] += end - position
            if len(chunks[i]) >= 2 * CHUNK_KEYS:
                self._replace(i, i + 1, _split(self._sorted(i)))
            elif unsorted[i] >= UNSORTED_KEYS:
                self._sorted(i)
            position = end

    def count(self, start: bytes, end: bytes | None) -> int:
        """Returns the number of keys in [start, end)."""
        with self._read_lock:
            self.merge()
            return max((self._totals()[-1] if end is None else self._rank(end)) - self._rank(start), 0)

    def slice(self, start: bytes, end: bytes | None, limit: int = 0) -> list[bytes]:
        """Returns the first `limit` keys (0 means all) in [start, end), in order."""
        with self._read_lock:
            self.merge()
            return self._slice(start, end, limit)

    def tail(self, start: bytes, end: bytes | None, limit: int) -> list[bytes]:
        """Returns the last `limit` keys in [start, end), in order. `limit` must be positive."""
        with self._read_lock:
            self.merge()
            totals = self._totals()
            rank = (totals[-1] if end is None else self._rank(end)) - limit
            if rank > 0:
                i = bisect_right(totals, rank) - 1
                start = max(start, self._sorted(i)[rank - totals[i]])
            return self._slice(start, end, limit)

    def _slice(self, start: bytes, end: bytes | None, limit: int) -> list[bytes]:
        chunks = self._chunks
        if not chunks or (end is not None and end <= start):
            return []
        i = max(bisect_right(self._firsts, start) - 1, 0)
        low = bisect_left(self._sorted(i), start)
        found: list[bytes] = []
        while i < len(chunks):
            chunk = self._sorted(i)
            last = end is not None and chunk[-1] >= end
            high = bisect_left(chunk, end) if last and end is not None else len(chunk)
            if limit and len(found) + high - low >= limit:
                found += chunk[low : low + limit - len(found)]
                return found
            found += chunk[low:high]
            if last:
                break
            i += 1
            low = 0
        return found

    def _rank(self, key: bytes) -> int:
        i = bisect_right(self._firsts, key) - 1
        if i < 0:
            return 0
        return self._totals()[i] + bisect_left(self._sorted(i), key)

    def _totals(self) -> list[int]:
        if self._ranks is None:
            self._ranks = list(accumulate(map(len, self._chunks), initial=0))
        return self._ranks
