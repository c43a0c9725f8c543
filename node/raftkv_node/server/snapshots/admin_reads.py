"""Serves the admin reads of backup archives and administrators: log entries, snapshots and usage statistics.

All reads run off the event loop thread. The member retains nothing for an archive. If the requested log entries have
been released, the response says "gone". A snapshot that is not read for `IDLE_SECONDS` is abandoned, because it
prevents backend pages from being reused.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from queue import Full
from time import time
from typing import Final

from raftkv_node.adr import Log
from raftkv_node.pb import admin_pb2
from raftkv_node.server.runtime.calls import Call
from raftkv_node.server.runtime.workers import Workers
from raftkv_node.server.snapshots.sender import life_seconds
from raftkv_node.server.snapshots.usage import Watched, fill
from raftkv_node.store.backend.snapshot import SnapshotSource
from raftkv_node.store.errors import FAILED_PRECONDITION, TOO_MANY_REQUESTS, UNAVAILABLE, EtcdError
from raftkv_node.store.store import Store

ENTRIES_BYTES: Final = 4 << 20
PIECE_BYTES: Final = 1 << 20
MAX_READS: Final = 4
"""Maximum number of concurrent reads. Further ones are rejected."""
MAX_SNAPSHOTS: Final = 2
IDLE_SECONDS: Final = 30.0

NO_SUCH_PIECE: Final = EtcdError(
    FAILED_PRECONDITION, "raftkv: this snapshot is not read here any more; begin a new one"
)


class _Reading:
    """A snapshot that a client is reading."""

    def __init__(self, source: SnapshotSource, now: float) -> None:
        self.source = source
        self.began = self.asked = now
        self.busy = False
        self.closed = False
        self.offset = 0
        """Offset of the chunk that was read last."""
        self.piece = b""

    def read(self, offset: int) -> None:
        """Reads the chunk at `offset` into `piece`, unless it is the chunk already held. Runs on a worker thread."""
        if offset == self.offset + len(self.piece):
            self.piece = self.source.read(PIECE_BYTES)
            self.offset = offset


class ArchiveReads:
    """Handles the ReadLog, ReadSnapshot and Contents admin calls. Runs on the event loop thread."""

    def __init__(self, workers: Workers, log: Log, open_source: Callable[[], SnapshotSource], cluster_id: int) -> None:
        """Initializes the handler. `open_source` is called on a worker thread."""
        self._workers = workers
        self._log = log
        self._open_source = open_source
        self._cluster_id = cluster_id
        self._readings: dict[int, _Reading] = {}
        self._number = int(time() * 1000)
        """The last snapshot number. It starts from the clock, so that no number of an earlier process is reused."""
        self._opening = self._reads = 0
        self._counts = False
        """Whether a Contents call is running. Only one runs at a time."""

    def _submit(self, call: Call, work: Callable[[], Callable[[], None]]) -> bool:
        """Runs `work` on a worker thread, and then runs the callback that it returns on the event loop thread.

        An exception in `work` fails the call. Returns False if the call was rejected because of a limit.
        """
        if self._reads >= MAX_READS:
            call.error(TOO_MANY_REQUESTS)
            return False

        def end(then: Callable[[], None]) -> None:
            self._reads -= 1
            then()

        def run() -> None:
            try:
                then = work()
            except Exception as error:
                refusal = EtcdError(UNAVAILABLE, f"raftkv: it cannot be read now: {error}")
                self._workers.done.append(lambda: end(lambda: call.error(refusal)))
            else:
                self._workers.done.append(lambda: end(then))

        try:
            self._workers.submit(run)
        except Full:
            call.error(TOO_MANY_REQUESTS)
            return False
        self._reads += 1
        return True

    # -- the log ------------------------------------------------------------------------------------------------------

    def entries(self, call: Call, request: admin_pb2.ReadLogRequest, store: Store, milliseconds: int) -> None:
        """Responds with the applied entries after the caller's last entry. `milliseconds` is the request's Unix
        time."""
        answer = admin_pb2.ReadLogResponse(
            cluster_id=self._cluster_id,
            unix_milliseconds=milliseconds,
            applied_index=store.applied_index,
            revision=store.revision,
        )
        after = request.after_index

        def work() -> Callable[[], None]:
            log = self._log
            known = log.term(after) if after else 0
            if known != request.after_term or after > answer.applied_index:
                answer.gone = True
            elif after < answer.applied_index:
                found = log.read_entries(after + 1, answer.applied_index + 1, ENTRIES_BYTES)
                answer.entries.extend(
                    admin_pb2.LogEntry(term=one.term, type=one.kind, data=one.payload) for one in found
                )
                answer.gone = not found and log.first_index > after + 1
            encoded = answer.SerializeToString()
            return lambda: call.ok(encoded)

        self._submit(call, work)

    # -- usage statistics ----------------------------------------------------------------------------------------------

    def contents(
        self, call: Call, request: admin_pb2.ContentsRequest, store: Store, watched: list[Watched], watches: int
    ) -> None:
        """Responds with the usage by key prefix and by user.

        `watched` holds the first few watches, and `watches` is their total number.
        """
        if self._counts:
            call.error(TOO_MANY_REQUESTS)
            return
        answer = admin_pb2.ContentsResponse(revision=store.revision, watches=watches, watches_seen=len(watched))

        def end(then: Callable[[], None]) -> None:
            self._counts = False
            then()

        def run() -> None:
            try:
                fill(answer, request, store, self._log, watched, self._workers.rest)
                then = partial(call.ok, answer.SerializeToString())
            except Exception as error:
                then = partial(call.error, EtcdError(UNAVAILABLE, f"raftkv: it cannot be read now: {error}"))
            self._workers.done.append(partial(end, then))

        self._counts = True
        # The scan can take minutes, so it gets its own thread. Lagging followers and cold reads depend on the workers.
        self._workers.run_apart(run)

    # -- snapshots ----------------------------------------------------------------------------------------------------

    def snapshot(self, call: Call, request: admin_pb2.ReadSnapshotRequest, now: float) -> None:
        """Responds with the requested chunk of an open snapshot, or with the first chunk of a new one."""
        if not request.number:
            self._begin(call, now)
            return
        reading = self._readings.get(request.number)
        if reading is None or request.offset not in (reading.offset, reading.offset + len(reading.piece)):
            call.error(NO_SUCH_PIECE)
        else:
            self._read(call, request.number, reading, request.offset, now)

    def _begin(self, call: Call, now: float) -> None:
        for number in [one for one, reading in self._readings.items() if reading.source.done and not reading.busy]:
            self._close(number)  # it was kept only in case the client had to request its last chunk again
        if len(self._readings) + self._opening >= MAX_SNAPSHOTS:
            call.error(TOO_MANY_REQUESTS)
            return
        self._opening += 1

        def opened(source: SnapshotSource) -> None:
            self._opening -= 1
            self._number += 1
            reading = self._readings[self._number] = _Reading(source, now)
            self._read(call, self._number, reading, 0, now)

        def failed(reason: str) -> None:
            self._opening -= 1
            call.error(EtcdError(UNAVAILABLE, f"raftkv: the store cannot be read now: {reason}"))

        def run() -> None:
            try:
                source = self._open_source()
            except Exception as error:
                reason = str(error)
                self._workers.done.append(lambda: failed(reason))
            else:
                self._workers.done.append(lambda: opened(source))

        try:
            self._workers.submit(run)
        except Full:
            self._opening -= 1
            call.error(TOO_MANY_REQUESTS)

    def _read(self, call: Call, number: int, reading: _Reading, offset: int, now: float) -> None:
        if reading.busy or self._reads >= MAX_READS:
            call.error(TOO_MANY_REQUESTS)
            return
        reading.asked = now

        def work() -> Callable[[], None]:
            try:
                reading.read(offset)
            finally:
                self._workers.done.append(lambda: self._was_read(reading))
            source = reading.source
            answer = admin_pb2.ReadSnapshotResponse(
                number=number,
                cluster_id=self._cluster_id,
                index=source.index,
                term=source.term,
                revision=source.revision,
                data=reading.piece,
                last=source.done,
            ).SerializeToString()
            return lambda: call.ok(answer)

        reading.busy = self._submit(call, work)

    def _was_read(self, reading: _Reading) -> None:
        reading.busy = False
        if reading.closed:
            reading.source.close()

    def tick(self, now: float) -> None:
        """Closes the snapshots that are idle or have been open for too long."""
        for number, reading in list(self._readings.items()):
            if now - reading.asked >= IDLE_SECONDS or now - reading.began >= life_seconds(reading.source.size_bytes):
                self._close(number)

    def _close(self, number: int) -> None:
        reading = self._readings.pop(number)
        reading.closed = True
        if not reading.busy:
            reading.source.close()

    def abandon(self) -> None:
        """Closes all open snapshots."""
        for number in list(self._readings):
            self._close(number)
