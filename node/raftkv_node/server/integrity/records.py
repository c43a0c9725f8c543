"""Finds a backend's damaged records, fetches them from peers by id, and serves the same requests of peers (D23)."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from functools import partial
from typing import Final

import lmdb

from raftkv_node.pb.peer_pb2 import RecordsRequest, RecordsResponse
from raftkv_node.server.datadir.dispute import StoredDispute
from raftkv_node.server.integrity.steps import RECORDS, Runner, Steps
from raftkv_node.server.runtime.calls import Call
from raftkv_node.server.runtime.workers import ShuttingDown
from raftkv_node.store.backend.database import Backend
from raftkv_node.store.backend.scrub import scrub_step
from raftkv_node.store.encoding import record_id
from raftkv_node.store.errors import MALFORMED_REQUEST, TOO_MANY_REQUESTS, UNAVAILABLE, EtcdError

MAX_REQUEST_IDS: Final = 1024
RESPONSE_BYTES: Final = 1 << 20
"""A response ends with the record that reaches this size."""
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

    def serve(
        self, call: Call, request: RecordsRequest, backend: Backend | None, is_disputed: bool = False
    ) -> Steps[None]:
        """Responds with the intact records of `backend`, which is None if the file cannot be opened."""
        ids = list(request.ids)
        if len(ids) > MAX_REQUEST_IDS or any(len(rid) != len(record_id(0)) for rid in ids):
            return call.error(MALFORMED_REQUEST)
        if self._serving >= MAX_SERVED_REQUESTS:
            return call.error(TOO_MANY_REQUESTS)
        response = RecordsResponse(offline=self._is_offline, disputed=is_disputed)
        if backend is not None:
            response.has_checksums, response.snapshot_index = backend.has_checksums, backend.committed_index
        if backend is not None and ids:
            self._serving += 1
            try:
                found = yield from self._runner.work(partial(backend.read_intact, ids, RESPONSE_BYTES))
            except lmdb.Error as error:
                return call.error(EtcdError(UNAVAILABLE, f"raftkv: cannot read the records: {error}"))
            finally:
                self._serving -= 1
            response.records.extend(record or b"" for record in found)
        response.damaged = self._is_offline or backend is None or backend.damage is not None
        return call.ok(response.SerializeToString())

    def peer_states(self) -> Steps[dict[int, RecordsResponse]]:
        """Returns whether each responding peer is damaged, offline or on another side of a dispute."""
        states = yield from self._runner.ask(self._peers(), RECORDS, RecordsRequest(), RecordsResponse)
        for peer, state in states.items():
            state.disputed |= not self._dispute.may_receive_from(peer)
        self.is_blocked_by_dispute = {state.disputed for state in states.values() if not state.damaged} == {True}
        return states

    def fetch(self, backend: Backend) -> Steps[None]:
        """Supplies the records that are known to be damaged, as far as any peer has them."""
        for peer in self._peers():
            ids = backend.damaged_ids()
            while ids and not needs_snapshot(backend):
                request = RecordsRequest(ids=ids[:MAX_REQUEST_IDS])
                response = (yield from self._runner.ask([peer], RECORDS, request, RecordsResponse)).get(peer)
                if response is None or not response.records:
                    break
                backend.supply({rid: record for rid, record in zip(ids, response.records, strict=False) if record})
                del ids[: len(response.records)]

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


def snapshot_sources(states: Mapping[int, RecordsResponse], min_index: int = 0) -> list[int]:
    """Returns the peers whose snapshot may replace this member's data."""
    intact = [peer for peer, state in states.items() if not (state.damaged or state.disputed)]
    trusted = [peer for peer in intact if states[peer].has_checksums] or intact
    return [peer for peer in trusted if states[peer].snapshot_index >= min_index]


def needs_snapshot(backend: Backend) -> bool:
    damage = backend.damage
    return damage is not None and damage.needs_snapshot
