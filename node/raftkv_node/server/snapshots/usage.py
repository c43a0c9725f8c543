"""Computes a member's usage statistics: stored data by key prefix, recent writes by user, and watches by prefix."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator
from time import monotonic
from typing import Final

from raftkv_node.adr import Log
from raftkv_node.pb import admin_pb2
from raftkv_node.raft.types import CONFIG
from raftkv_node.store import commands
from raftkv_node.store.auth.checks import decode_caller
from raftkv_node.store.reads.usage import prefix_of, shares
from raftkv_node.store.store import Store

LOG_BYTES: Final = 64 << 20
"""Size of the log's tail that is scanned to attribute writes to users."""
LOG_PIECE_BYTES: Final = 4 << 20
MOST_ENTRIES: Final = 200_000
DEPTH: Final = 2
MOST_DEPTH: Final = 32
LATEST: Final = 100_000

Watched = tuple[bytes, str]
"""A watch's start key and its user."""


def fill(
    answer: admin_pb2.ContentsResponse,
    request: admin_pb2.ContentsRequest,
    store: Store,
    log: Log,
    watched: list[Watched],
    rest: Callable[[float], None],
) -> None:
    """Fills `answer` with the usage statistics. Runs on a separate thread.

    It pauses for as long as it works, because the member is serving clients at the same time.
    """
    depth, latest = min(request.depth or DEPTH, MOST_DEPTH), request.latest or LATEST
    for prefix, share in shares(store.mvcc, answer.revision, depth, latest, rest).by_prefix.items():
        answer.prefixes.add(
            prefix=prefix,
            keys=share.keys,
            bytes=share.bytes,
            old_records=share.old_records,
            old_bytes=share.old_bytes,
            writes=share.writes,
            written_bytes=share.written_bytes,
        )
    writes: Counter[tuple[str, int]] = Counter()
    sizes: Counter[tuple[str, int]] = Counter()
    for payload in _last_entries(log, rest):
        answer.entries += 1
        for who, size in _writes(payload):
            writes[who] += 1
            sizes[who] += size
    for who, number in writes.most_common():
        answer.writers.add(user=who[0], member_id=who[1], writes=number, bytes=sizes[who])
    for (prefix, user), number in Counter((prefix_of(key, depth), user) for key, user in watched).most_common():
        answer.watching.add(prefix=prefix, user=user, watches=number)


def _last_entries(log: Log, rest: Callable[[float], None]) -> Iterator[bytes]:
    """Yields the payloads of the log's latest entries. Entries that are released during the scan are skipped."""
    end = log.last_index + 1
    first = max(log.tail_index(LOG_BYTES), end - MOST_ENTRIES)
    while (first := max(first, log.first_index)) < end:
        began = monotonic()
        found = log.read_entries(first, end, LOG_PIECE_BYTES)
        if not found and first >= log.first_index:
            return
        for entry in found:
            if entry.kind != CONFIG and entry.payload:
                yield entry.payload
        first += len(found)
        rest(monotonic() - began)


def _writes(payload: bytes) -> Iterator[tuple[tuple[str, int], int]]:
    """Yields ((user, origin member), size) for each client write in a batch."""
    batch, user = commands.decode_batch(payload), ""
    for kind, request in zip(batch.kinds, batch.payloads, strict=True):
        if kind == commands.CALLER:
            caller = decode_caller(request)
            user = caller.user if caller is not None else ""
        elif kind not in commands.OF_MEMBERS:
            yield (user, batch.origin), len(request)
