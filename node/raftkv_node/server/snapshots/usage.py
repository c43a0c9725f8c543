"""Computes a member's usage statistics: stored data by key prefix, recent writes by user, and watches by prefix."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator
from time import monotonic
from typing import Final

from raftkv_node.adr.log import Log
from raftkv_node.pb import admin_pb2
from raftkv_node.raft.types import CONFIG
from raftkv_node.store import commands
from raftkv_node.store.auth.checks import decode_caller
from raftkv_node.store.reads.usage import prefix_of, usage_by_prefix
from raftkv_node.store.store import Store

LOG_BYTES: Final = 64 << 20
"""Size of the log's tail that is scanned to attribute writes to users."""
LOG_CHUNK_BYTES: Final = 4 << 20
MAX_ENTRIES: Final = 200_000
DEFAULT_DEPTH: Final = 2
MAX_DEPTH: Final = 32
DEFAULT_LATEST_REVISIONS: Final = 100_000

Watched = tuple[bytes, str]
"""A watch's start key and its user."""


def fill(
    response: admin_pb2.ContentsResponse,
    request: admin_pb2.ContentsRequest,
    store: Store,
    log: Log,
    watched: list[Watched],
    pause: Callable[[float], None],
) -> None:
    """Fills `response` with the usage statistics. Runs on a separate thread.

    It pauses for as long as it works, because the member is serving clients at the same time.
    """
    depth, latest = min(request.depth or DEFAULT_DEPTH, MAX_DEPTH), request.latest or DEFAULT_LATEST_REVISIONS
    for prefix, share in usage_by_prefix(store.mvcc, response.revision, depth, latest, pause).by_prefix.items():
        response.prefixes.add(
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
    for payload in _last_entries(log, pause):
        response.entries += 1
        for writer, size in _writes(payload):
            writes[writer] += 1
            sizes[writer] += size
    for writer, count in writes.most_common():
        response.writers.add(user=writer[0], member_id=writer[1], writes=count, bytes=sizes[writer])
    for (prefix, user), count in Counter((prefix_of(key, depth), user) for key, user in watched).most_common():
        response.watching.add(prefix=prefix, user=user, watches=count)


def _last_entries(log: Log, pause: Callable[[float], None]) -> Iterator[bytes]:
    """Yields the payloads of the log's latest entries. Entries that are released during the scan are skipped."""
    end = log.last_index + 1
    first = max(log.tail_index(LOG_BYTES), end - MAX_ENTRIES)
    while (first := max(first, log.first_index)) < end:
        started_at = monotonic()
        entries = log.read_entries(first, end, LOG_CHUNK_BYTES)
        if not entries and first >= log.first_index:
            return
        for entry in entries:
            if entry.kind != CONFIG and entry.payload:
                yield entry.payload
        first += len(entries)
        pause(monotonic() - started_at)


def _writes(payload: bytes) -> Iterator[tuple[tuple[str, int], int]]:
    """Yields ((user, origin member), size) for each client write in a batch."""
    batch, user = commands.decode_batch(payload), ""
    for kind, request in zip(batch.kinds, batch.payloads, strict=True):
        if kind == commands.CALLER:
            caller = decode_caller(request)
            user = caller.user if caller is not None else ""
        elif kind not in commands.INTERNAL_KINDS:
            yield (user, batch.origin), len(request)
