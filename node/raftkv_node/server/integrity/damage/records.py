"""Finds a backend's damaged records, fetches them from peers by id, and serves the same requests of peers (D23)."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Final

import lmdb

from raftkv_node.pb.peer_pb2 import RecordsRequest, RecordsResponse
from raftkv_node.server.datadir.dispute import StoredDispute
from raftkv_node.server.integrity.steps import RECORDS, Runner, Steps
from raftkv_node.server.runtime.calls import Call
from raftkv_node.server.runtime.workers import ShuttingDown
from raftkv_node.store.backend.database import Backend
from raftkv_node.store.backend.page_reader import DataFile, PageReader
from raftkv_node.store.backend.schema import ITEM_TABLES, REVISIONS_TABLE
from raftkv_node.store.backend.scrub import scrub_step
from raftkv_node.store.encoding import record_id
from raftkv_node.store.errors import MALFORMED_REQUEST, TOO_MANY_REQUESTS, UNAVAILABLE, EtcdError

MAX_REQUEST_IDS: Final = 1024
RESPONSE_BYTES: Final = 1 << 20
"""A response ends with the record that reaches this size."""
ITEM_OVERHEAD_BYTES: Final = 200
"""The memory that an item needs beyond its key and value."""
MAX_TABLE_BYTES: Final = 32 << 20
"""A repair fetches at most this much of a table of items. Damage beyond it requires a snapshot."""
MAX_SERVED_REQUESTS: Final = 16
SCAN_STEPS_PER_JOB: Final = 8
FIRST_RETRY_SECONDS: Final = 0.1
MAX_RETRY_SECONDS: Final = 2.0
BLOCKED_SECONDS: Final = 10.0
"""Time without an intact copy after which a repair is reported as blocked. Peers may be restarting until then."""
FAILED_RETRY_SECONDS: Final = 10.0
"""Pause after a failed attempt to write the repaired database."""


def retry_seconds() -> Iterator[float]:
    """Yields the pauses between the attempts to find an intact copy."""
    seconds = FIRST_RETRY_SECONDS
    while True:
        yield seconds
        seconds = min(2 * seconds, MAX_RETRY_SECONDS)


class RecordExchange:
    """Both sides of the `RECORDS` request. `peers` returns the connected members that support it."""

    def __init__(
        self, runner: Runner, peers: Callable[[], list[int]], dispute: StoredDispute, *, is_offline: bool
    ) -> None:
        self._dispute = dispute
        self.is_blocked_by_dispute = False
        """Whether only a dispute kept the peers from supplying a snapshot when they were last asked."""
        self._runner = runner
        self._peers = peers
        self._is_offline = is_offline
        self._serving = 0

    def serve(self, call: Call, request: RecordsRequest, source: Backend | Path, state: RecordsResponse) -> Steps[None]:
        """Responds with `state` and the requested data. `source` is the data file if the backend is not loaded."""
        has_valid_ids = len(request.ids) <= MAX_REQUEST_IDS and all(
            len(rid) == len(record_id(0)) for rid in request.ids
        )
        if not has_valid_ids or request.table not in (b"", *ITEM_TABLES):
            return call.error(MALFORMED_REQUEST)
        if self._serving >= MAX_SERVED_REQUESTS:
            return call.error(TOO_MANY_REQUESTS)
        if request.ids or request.table:
            self._serving += 1
            try:
                state.MergeFrom((yield from self._runner.work(partial(_read_requested, request, source))))
            except (lmdb.Error, OSError) as error:
                return call.error(EtcdError(UNAVAILABLE, f"raftkv: cannot read the records: {error}"))
            finally:
                self._serving -= 1
        if isinstance(source, Backend):
            source.queue.expedite()  # The peer may be waiting for a newer snapshot.
            state.has_checksums, state.snapshot_index = source.has_checksums, source.committed_index
            state.damaged = source.damage is not None
        else:
            state.offline = state.damaged = True
        return call.ok(state.SerializeToString())

    def peer_states(self) -> Steps[dict[int, RecordsResponse]]:
        """Returns whether each responding peer is damaged, offline or on another side of a dispute."""
        states = yield from self._runner.ask(self._peers(), RECORDS, RecordsRequest(), RecordsResponse)
        for peer, state in states.items():
            state.disputed |= not self._dispute.may_receive_from(peer)
        self.is_blocked_by_dispute = {state.disputed for state in states.values() if not state.damaged} == {True}
        return states

    def fetch(self, backend: Backend) -> Steps[None]:
        """Supplies the records that are known to be damaged, as far as any peer has them."""
        damage, wanted = backend.database.damage, frozenset(backend.damaged_ids())
        for peer in self._peers():
            ids = backend.damaged_ids()
            while ids and not needs_snapshot(backend):
                request = RecordsRequest(ids=ids[:MAX_REQUEST_IDS])
                response = (yield from self._runner.ask([peer], RECORDS, request, RecordsResponse)).get(peer)
                if response is None or not response.records:
                    break
                backend.supply({rid: record for rid, record in zip(ids, response.records, strict=False) if record})
                del ids[: len(response.records)]
        damage.unavailable = wanted.intersection(backend.damaged_ids())

    def fetch_items(self, backend: Backend) -> Steps[None]:
        """Corrects the damaged tables of items, as far as any peer's copy allows."""
        for peer in self._peers():
            for table in list(backend.contents.damaged_tables):
                items = yield from self._fetch_table(peer, table)
                yield from self._runner.work(partial(backend.contents.supply_items, table, items))

    def _fetch_table(self, peer: int, table: bytes) -> Steps[dict[bytes, bytes]]:
        items: dict[bytes, bytes] = {}
        request, size_bytes = RecordsRequest(table=table), 0
        while size_bytes < MAX_TABLE_BYTES:
            response = (yield from self._runner.ask([peer], RECORDS, request, RecordsResponse)).get(peer)
            if response is None or not response.item_keys:
                break
            items.update(zip(response.item_keys, response.item_values, strict=False))
            size_bytes += response.ByteSize() + ITEM_OVERHEAD_BYTES * len(response.item_keys)
            request.start_key = response.item_keys[-1] + b"\0"
        return items

    def scan(self, backend: Backend) -> Steps[None]:
        """Verifies the whole backend. Fetches each new finding at once, because clients may be waiting for it."""
        position: bytes | None = b""
        missing = 0
        while position is not None and not needs_snapshot(backend):
            if len(backend.damaged_ids()) > missing:
                yield from self.fetch(backend)
                missing = len(backend.damaged_ids())
            position = yield from self._runner.work(partial(self._scan_from, backend, position))

    def _scan_from(self, backend: Backend, position: bytes) -> bytes | None:
        for _ in range(SCAN_STEPS_PER_JOB):
            began = time.monotonic()
            following, _ = scrub_step(backend, position)
            if following is None:
                return None
            position = following
            if not self._is_offline:  # The event loop needs the GIL for its clients.
                with suppress(ShuttingDown):
                    self._runner.workers.pause(time.monotonic() - began)
        return position


def _read_requested(request: RecordsRequest, source: Backend | Path) -> RecordsResponse:
    if isinstance(source, Path):
        return _read_pages(request, PageReader(DataFile(source)))
    if request.ids:  # This also shows the member whether it has the same damage.
        return RecordsResponse(
            records=[one or b"" for one in source.reader.read_intact(list(request.ids), RESPONSE_BYTES)]
        )
    database = source.database
    with database.try_begin():
        return _read_pages(request, database.page_reader())


def _read_pages(request: RecordsRequest, pages: PageReader) -> RecordsResponse:
    """Returns unverified data, so that a member with damaged checksums is a source too. The receiver verifies it."""
    response, size_bytes = RecordsResponse(), 0
    for rid in request.ids:
        response.records.append(record := pages.get(REVISIONS_TABLE, rid) or b"")
        if (size_bytes := size_bytes + len(record)) >= RESPONSE_BYTES:
            return response
    for key, value in pages.items(request.table, request.start_key):
        response.item_keys.append(key)
        response.item_values.append(value)
        if (size_bytes := size_bytes + len(key) + len(value) + ITEM_OVERHEAD_BYTES) >= RESPONSE_BYTES:
            break
    return response


def snapshot_sources(states: Mapping[int, RecordsResponse], min_index: int = 0) -> list[int]:
    """Returns the peers whose snapshot may replace this member's data."""
    intact = [peer for peer, state in states.items() if not (state.damaged or state.disputed)]
    trusted = [peer for peer in intact if states[peer].has_checksums] or intact
    return [peer for peer in trusted if states[peer].snapshot_index >= min_index]


def counts_toward_quorum(state: RecordsResponse) -> bool:
    """Returns whether a peer can acknowledge entries. It cannot in repair mode, or while it receives a snapshot."""
    return not (state.offline or state.receives_snapshot)


def needs_snapshot(backend: Backend) -> bool:
    """Returns whether too many records are missing to fetch them. An open backend has all other state in memory."""
    return backend.database.damage.is_extensive and bool(backend.damaged_ids())
