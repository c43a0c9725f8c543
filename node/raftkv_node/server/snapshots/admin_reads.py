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

from raftkv_node.adr.log import Log
from raftkv_node.pb import admin_pb2
from raftkv_node.server.runtime.calls import Call
from raftkv_node.server.runtime.faults import contain, guarded, is_fatal
from raftkv_node.server.runtime.workers import Workers
from raftkv_node.server.snapshots.sender import transfer_timeout_seconds
from raftkv_node.server.snapshots.usage import Watched, fill
from raftkv_node.store.backend.snapshot import SnapshotSource
from raftkv_node.store.errors import FAILED_PRECONDITION, TOO_MANY_REQUESTS, UNAVAILABLE, EtcdError
from raftkv_node.store.store import Store

ENTRIES_BYTES: Final = 4 << 20
CHUNK_BYTES: Final = 1 << 20
MAX_READS: Final = 4
"""Maximum number of concurrent reads. Further ones are rejected."""
MAX_SNAPSHOTS: Final = 2
IDLE_SECONDS: Final = 30.0

SNAPSHOT_NOT_OPEN: Final = EtcdError(
    FAILED_PRECONDITION, "raftkv: this snapshot is no longer open on this member; start a new one"
)


class _OpenSnapshot:
    """A snapshot that a client is reading."""

    def __init__(self, source: SnapshotSource, now: float) -> None:
        self.source = source
        self.opened_at = self.requested_at = now
        self.busy = False
        self.closed = False
        self.offset = 0
        """Offset of the chunk that was read last."""
        self.chunk = b""

    def read(self, offset: int) -> None:
        """Reads the chunk at `offset` into `chunk`, unless it is the chunk already held. Runs on a worker thread."""
        if offset == self.offset + len(self.chunk):
            self.chunk = self.source.read(CHUNK_BYTES)
            self.offset = offset


class AdminReads:
    """Handles the ReadLog, ReadSnapshot and Contents admin calls. Runs on the event loop thread."""

    def __init__(
        self,
        workers: Workers,
        log: Log,
        open_source: Callable[[], SnapshotSource],
        cluster_id: int,
        is_disputed: Callable[[], bool] = lambda: False,
    ) -> None:
        """Initializes the handler. `open_source` is called on a worker thread."""
        self._workers = workers
        self._log = log
        self._is_disputed = is_disputed
        self._open_source = open_source
        self._cluster_id = cluster_id
        self._snapshots: dict[int, _OpenSnapshot] = {}
        self._last_number = int(time() * 1000)
        """The last snapshot number. It starts from the clock, so that no number of an earlier process is reused."""
        self._opening = self._reads = 0
        self._scanning = False
        """Whether a Contents call is running. Only one runs at a time."""

    def _submit(self, call: Call, work: Callable[[], Callable[[], None]]) -> bool:
        """Runs `work` on a worker thread, and then runs the callback that it returns on the event loop thread.

        An exception in `work` fails the call. Returns False if the call was rejected because of a limit.
        """
        if self._reads >= MAX_READS:
            call.error(TOO_MANY_REQUESTS)
            return False

        def finish(callback: Callable[[], None]) -> None:
            self._reads -= 1
            guarded(self._workers, call, callback)()

        def run() -> None:
            try:
                callback = work()
            except Exception as error:
                self._report(call, error)
                failure = EtcdError(UNAVAILABLE, f"raftkv: cannot read the log or snapshot: {error}")
                self._workers.done.append(lambda: finish(lambda: call.error(failure)))
            else:
                self._workers.done.append(lambda: finish(callback))

        try:
            self._workers.submit(run)
        except Full:
            call.error(TOO_MANY_REQUESTS)
            return False
        self._reads += 1
        return True

    def _report(self, call: Call, error: Exception) -> None:
        """Has a bug logged and counted. The log and the backend report a failing disk themselves."""
        if not (is_fatal(error) or isinstance(error, OSError)):
            contain(self._workers, call.method, error, call.user)

    def respond(self, call: Call, build: Callable[[], bytes]) -> None:
        """Responds with the result of `build`, which runs on a worker thread."""
        self._submit(call, lambda: partial(call.ok, build()))

    # -- the log ------------------------------------------------------------------------------------------------------

    def entries(self, call: Call, request: admin_pb2.ReadLogRequest, store: Store, milliseconds: int) -> None:
        """Responds with the applied entries after the caller's last entry. `milliseconds` is the request's Unix
        time."""
        response = admin_pb2.ReadLogResponse(
            cluster_id=self._cluster_id,
            unix_milliseconds=milliseconds,
            applied_index=store.applied_index,
            revision=store.revision,
            disputed=self._is_disputed(),
        )
        after = request.after_index

        def work() -> Callable[[], None]:
            log = self._log
            term = log.term(after) if after else 0
            if term != request.after_term or after > response.applied_index:
                response.gone = True
            elif after < response.applied_index:
                entries = log.read_entries(after + 1, response.applied_index + 1, ENTRIES_BYTES)
                response.entries.extend(
                    admin_pb2.LogEntry(term=entry.term, type=entry.kind, data=entry.payload) for entry in entries
                )
                response.gone = not entries and log.first_index > after + 1
            encoded = response.SerializeToString()
            return lambda: call.ok(encoded)

        self._submit(call, work)

    # -- usage statistics ----------------------------------------------------------------------------------------------

    def contents(
        self, call: Call, request: admin_pb2.ContentsRequest, store: Store, watched: list[Watched], watches: int
    ) -> None:
        """Responds with the usage by key prefix and by user.

        `watched` holds the first few watches, and `watches` is their total number.
        """
        if self._scanning:
            call.error(TOO_MANY_REQUESTS)
            return
        response = admin_pb2.ContentsResponse(revision=store.revision, watches=watches, watches_seen=len(watched))

        def finish(callback: Callable[[], None]) -> None:
            self._scanning = False
            callback()

        def run() -> None:
            try:
                fill(response, request, store, self._log, watched, self._workers.pause)
                callback = partial(call.ok, response.SerializeToString())
            except Exception as error:
                self._report(call, error)
                callback = partial(
                    call.error, EtcdError(UNAVAILABLE, f"raftkv: cannot compute the usage statistics: {error}")
                )
            self._workers.done.append(partial(finish, callback))

        self._scanning = True
        # The scan can take minutes, so it gets its own thread. Lagging followers and cold reads depend on the workers.
        try:
            self._workers.run_dedicated(run)
        except RuntimeError:  # No thread can be started.
            finish(partial(call.error, TOO_MANY_REQUESTS))

    # -- snapshots ----------------------------------------------------------------------------------------------------

    def snapshot(self, call: Call, request: admin_pb2.ReadSnapshotRequest, now: float) -> None:
        """Responds with the requested chunk of an open snapshot, or with the first chunk of a new one."""
        if not request.number:
            self._open_snapshot(call, now)
            return
        snapshot = self._snapshots.get(request.number)
        if snapshot is None or request.offset not in (snapshot.offset, snapshot.offset + len(snapshot.chunk)):
            call.error(SNAPSHOT_NOT_OPEN)
        else:
            self._read(call, request.number, snapshot, request.offset, now)

    def _open_snapshot(self, call: Call, now: float) -> None:
        for number in [
            finished for finished, snapshot in self._snapshots.items() if snapshot.source.done and not snapshot.busy
        ]:
            self._close(number)  # it was kept only in case the client had to request its last chunk again
        if len(self._snapshots) + self._opening >= MAX_SNAPSHOTS:
            call.error(TOO_MANY_REQUESTS)
            return
        self._opening += 1

        def opened(source: SnapshotSource) -> None:
            self._opening -= 1
            self._last_number += 1
            snapshot = self._snapshots[self._last_number] = _OpenSnapshot(source, now)
            self._read(call, self._last_number, snapshot, 0, now)

        def failed(reason: str) -> None:
            self._opening -= 1
            call.error(EtcdError(UNAVAILABLE, f"raftkv: cannot open a snapshot of the store: {reason}"))

        def run() -> None:
            try:
                source = self._open_source()
            except Exception as error:
                self._report(call, error)
                reason = str(error)
                self._workers.done.append(lambda: failed(reason))
            else:
                self._workers.done.append(lambda: opened(source))

        try:
            self._workers.submit(run)
        except Full:
            self._opening -= 1
            call.error(TOO_MANY_REQUESTS)

    def _read(self, call: Call, number: int, snapshot: _OpenSnapshot, offset: int, now: float) -> None:
        if snapshot.busy or self._reads >= MAX_READS:
            call.error(TOO_MANY_REQUESTS)
            return
        snapshot.requested_at = now

        def work() -> Callable[[], None]:
            try:
                snapshot.read(offset)
            finally:
                self._workers.done.append(lambda: self._chunk_read(snapshot))
            source = snapshot.source
            response = admin_pb2.ReadSnapshotResponse(
                number=number,
                cluster_id=self._cluster_id,
                index=source.index,
                term=source.term,
                revision=source.revision,
                data=snapshot.chunk,
                last=source.done,
            ).SerializeToString()
            # Only the event loop may read the dispute. Concatenating two messages merges their fields.
            return lambda: call.ok(
                response + admin_pb2.ReadSnapshotResponse(disputed=self._is_disputed()).SerializeToString()
            )

        snapshot.busy = self._submit(call, work)

    def _chunk_read(self, snapshot: _OpenSnapshot) -> None:
        snapshot.busy = False
        if snapshot.closed:
            snapshot.source.close()

    def tick(self, now: float) -> None:
        """Closes the snapshots that are idle or have been open for too long."""
        for number, snapshot in list(self._snapshots.items()):
            if now - snapshot.requested_at >= IDLE_SECONDS or now - snapshot.opened_at >= transfer_timeout_seconds(
                snapshot.source.size_bytes
            ):
                self._close(number)

    def _close(self, number: int) -> None:
        snapshot = self._snapshots.pop(number)
        snapshot.closed = True
        if not snapshot.busy:
            snapshot.source.close()

    def abandon(self) -> None:
        """Closes all open snapshots."""
        for number in list(self._snapshots):
            self._close(number)
