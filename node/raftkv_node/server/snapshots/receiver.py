"""Receives a snapshot in chunks, validates it, and switches the member over to it.

A worker writes the chunks, one job at a time, to a second backend next to the store's (`SnapshotSink`). The store keeps
serving reads from the old state. Once the snapshot is complete and durable, a worker opens it and builds its index.
Then, on the event loop thread, the Raft core replaces its log (`Raft.restore`) and a snapshot marker is written to the
log. When the marker is durable, the store switches to the new backend in one step. The acknowledgement is not sent
before the marker is durable. `store.install` describes the order of the steps on disk.

If both indexes do not fit in the memory limit, the snapshot is not opened. The process restarts once the marker is
durable, and finishes the installation as it would after a crash (D34).

Only one snapshot is received at a time. A chunk of a newer transfer cancels the current one. Chunks of an older
transfer are ignored.
"""

from __future__ import annotations

import shutil
from collections import deque
from collections.abc import Callable
from queue import Full
from typing import NamedTuple, Protocol

import lmdb

from raftkv_node._engine import crc32c
from raftkv_node.adr.errors import Newer
from raftkv_node.raft.messages import Message
from raftkv_node.raft.raft import Raft
from raftkv_node.raft.ready import Snapshot
from raftkv_node.server.metrics.counters import Metrics
from raftkv_node.server.runtime.faults import contain
from raftkv_node.server.runtime.log import Logger, member
from raftkv_node.server.runtime.workers import Workers
from raftkv_node.server.snapshots.sender import (
    ACK_CONTEXT,
    CHUNK_BYTES,
    CHUNK_CONTEXT,
    CHUNKS_PER_JOB,
    DISPUTED,
    WINDOW_BYTES,
)
from raftkv_node.store.backend.snapshot import SnapshotSink
from raftkv_node.store.errors import StoreError
from raftkv_node.store.store import Store

QUEUE_BYTES = 2 * WINDOW_BYTES
"""Maximum size of the chunks that are received but not yet written. Further chunks are dropped, and will be resent."""
FAULTS = (StoreError, lmdb.Error, OSError)
"""Errors that fail only the transfer: an invalid stream, or a full or failing disk. `Newer` is a `StoreError` too, but
it stops the node, because a retry would not help."""


class SnapshotStorage(Protocol):
    """The disk operations that the member provides for receiving a snapshot. They run on worker threads."""

    def open_sink(self) -> SnapshotSink:
        """Creates a new sink, which replaces any earlier one."""

    def complete(self, sink: SnapshotSink) -> Prepared:
        """Makes a fully received snapshot durable under its final name, and opens it as a store."""

    def discard(self, store: Store | None) -> None:
        """Closes and deletes a snapshot that `complete` prepared but that is not needed."""


class RestartToInstall(Exception):
    """A snapshot has replaced the log, and only a new process has the memory to load it."""


class Prepared(NamedTuple):
    """A snapshot that is durable."""

    snapshot: Snapshot
    store: Store | None
    """The opened snapshot, or None if its index does not fit in memory beside the current one."""


class IncomingTransfer:
    """The state of one incoming snapshot transfer."""

    def __init__(self, message: Message, now: float) -> None:
        self.first = message
        self.started_at = now
        self.expected = 0
        """Offset of the next chunk to be queued."""
        self.written = 0
        self.queue: deque[Message] = deque()
        self.queued_bytes = 0
        """Size of the chunks that are queued or being written."""
        self.writing = False
        self.sink: SnapshotSink | None = None
        self.has_last_chunk = False
        """Whether the last chunk has been queued."""
        self.closed = False

    def contains(self, message: Message) -> bool:
        """Returns True if the chunk in `message` belongs to this transfer."""
        return self._key(message) == self._key(self.first)

    def is_newer_than(self, message: Message) -> bool:
        """Returns True if the chunk belongs to an older transfer from the same leader.

        Chunks from an older term never reach this check.
        """
        return message.term == self.first.term and message.sequence < self.first.sequence

    @staticmethod
    def _key(message: Message) -> tuple[int, int, int]:
        return message.term, message.sender, message.sequence


class SnapshotReceiver:
    """Receives and installs one snapshot at a time. Runs on the event loop thread."""

    def __init__(
        self,
        raft: Raft,
        workers: Workers,
        metrics: Metrics,
        logger: Logger,
        storage: SnapshotStorage,
        may_receive_from: Callable[[int], bool] = lambda _peer: True,
    ) -> None:
        self._raft = raft
        self._workers = workers
        self._metrics = metrics
        self._logger = logger
        self._storage = storage
        self._may_receive_from = may_receive_from
        self._incoming: IncomingTransfer | None = None
        self._complete: IncomingTransfer | None = None
        """The last transfer that was received completely."""
        self._jobs: deque[Callable[[], Callable[[], None]]] = deque()
        self._busy = False
        self.preparing = False
        """Whether a complete snapshot is being synced and opened. No other snapshot is received during that time."""
        self.prepared: Prepared | None = None
        """The snapshot that the Raft core has accepted, until the store has switched to it."""
        self.renaming = False
        """Whether the store uses a snapshot whose directory has not yet been renamed to the backend's."""
        self._started_at = self._now = 0.0

    @property
    def in_progress(self) -> bool:
        """Whether a snapshot is being received or installed."""
        return self._incoming is not None or self.preparing or self.prepared is not None or self.renaming

    # -- chunks --------------------------------------------------------------------------------------------------------

    def receive(self, message: Message, now: float) -> None:
        """Validates and queues a snapshot chunk that the Raft core has accepted."""
        self._now = now
        if len(message.context) != CHUNK_CONTEXT.size or len(message.data) > CHUNK_BYTES:
            self._logger.warn("dropped a malformed snapshot chunk", sender=member(message.sender))
            return
        offset, checksum, last = CHUNK_CONTEXT.unpack(message.context)
        if self.preparing and self._complete is not None and self._complete.contains(message):
            # Building the index of a large snapshot takes minutes. The response keeps the sender from cancelling.
            self._raft.answer_snapshot(message, ACK_CONTEXT.pack(self._complete.written))
            return
        incoming = self._incoming
        if incoming is None or not incoming.contains(message):
            if (
                self.preparing
                or self.prepared is not None
                or self.renaming
                or (incoming is not None and incoming.is_newer_than(message))
            ):
                return
            if offset:
                self._raft.answer_snapshot(message, ACK_CONTEXT.pack(0), reject=True)
                return
            incoming = self._start(message, now)
        if not self._may_receive_from(message.sender):
            self._failed(incoming, message, DISPUTED)
            return
        if offset != incoming.expected or incoming.has_last_chunk:
            self._raft.answer_snapshot(message, ACK_CONTEXT.pack(incoming.written))
            return
        if checksum != crc32c(message.data):
            self._logger.warn(
                "dropped a snapshot chunk with a wrong checksum", sender=member(message.sender), offset=offset
            )
            return
        if incoming.queued_bytes + len(message.data) > QUEUE_BYTES:
            return
        incoming.expected += len(message.data)
        incoming.queued_bytes += len(message.data)
        incoming.has_last_chunk = bool(last)
        incoming.queue.append(message)
        self._metrics.snapshots.received_bytes += len(message.data)
        self._write_queued(incoming)

    def _start(self, message: Message, now: float) -> IncomingTransfer:
        if self._incoming is not None:
            self._logger.info(
                "a newer snapshot transfer replaces the current one", sender=member(self._incoming.first.sender)
            )
            self._cancel(self._incoming)
        self._incoming = incoming = IncomingTransfer(message, now)
        self._metrics.snapshots.receiving[message.sender] = 1
        self._logger.info(
            "receiving a snapshot", sender=member(message.sender), index=message.index, term=message.log_term
        )
        return incoming

    def _cancel(self, incoming: IncomingTransfer) -> None:
        """Cancels a transfer. Its files are deleted after any job that may be writing to them."""
        incoming.closed = True
        if self._incoming is incoming:
            self._incoming = None
            self._metrics.snapshots.receiving.clear()

        def close() -> Callable[[], None]:
            if incoming.sink is not None:
                incoming.sink.close()
                shutil.rmtree(incoming.sink.directory, ignore_errors=True)
            return lambda: None

        self._submit(close)

    # -- jobs, one at a time ------------------------------------------------------------------------------------------

    def _submit(self, job: Callable[[], Callable[[], None]]) -> None:
        """Queues a job for a worker. The job returns a callback that runs on the event loop thread."""
        self._jobs.append(job)
        self._next_job()

    def _next_job(self) -> None:
        if self._busy or not self._jobs:
            return
        job = self._jobs[0]

        def work() -> None:
            callback = job()
            self._workers.done.append(lambda: self._job_done(callback))

        try:
            self._workers.submit(work)
        except Full:
            return  # retried at the next tick
        self._busy = True
        self._jobs.popleft()

    def _job_done(self, callback: Callable[[], None]) -> None:
        self._busy = False
        callback()
        self._next_job()

    def tick(self, now: float) -> None:
        """Retries a job that did not fit in the workers' queue, and cancels a transfer that the log has overtaken."""
        self._now = now
        if self._incoming is not None and self._incoming.first.index <= self._raft.commit_index:
            # No further chunk arrives, so the partial backend would occupy the disk until the next restart.
            self._logger.info("discarded a snapshot that is no longer needed", index=self._incoming.first.index)
            self._cancel(self._incoming)
        self._next_job()

    def _write_queued(self, incoming: IncomingTransfer) -> None:
        """Passes the next queued chunks to a worker, unless the previous ones are still being written."""
        if incoming.queue and not incoming.writing:
            incoming.writing = True
            self._submit(lambda: self._write(incoming))

    def _write(self, incoming: IncomingTransfer) -> Callable[[], None]:
        """Writes the next queued chunks to the sink. Runs on a worker thread."""
        messages = [incoming.queue.popleft() for _ in range(min(len(incoming.queue), CHUNKS_PER_JOB))]
        if incoming.closed:
            return lambda: None
        try:
            if incoming.sink is None:
                incoming.sink = self._storage.open_sink()
            for message in messages:
                incoming.sink.feed(message.data)
        except Newer:
            raise
        except Exception as error:
            reason = self._reason(error)
            return lambda: self._failed(incoming, messages[-1], reason)
        return lambda: self._written(incoming, messages[-1], sum(len(message.data) for message in messages))

    def _reason(self, error: Exception) -> str:
        """Returns the text of an error that fails the transfer, which the leader then repeats. Also reports a bug."""
        if not isinstance(error, FAULTS):
            contain(self._workers, "snapshot-receiver", error)
        return str(error)

    def _failed(self, incoming: IncomingTransfer, message: Message, reason: str) -> None:
        if incoming.closed:
            return
        self._cancel(incoming)
        self._metrics.snapshots.count(self._metrics.snapshots.receive_failures, message.sender)
        self._logger.error("failed to receive a snapshot", sender=member(message.sender), reason=reason)
        self._raft.answer_snapshot(message, ACK_CONTEXT.pack(0), reject=True)

    def _written(self, incoming: IncomingTransfer, message: Message, size_bytes: int) -> None:
        if incoming.closed:
            return
        incoming.written += size_bytes
        incoming.queued_bytes -= size_bytes
        incoming.writing = False
        self._raft.answer_snapshot(message, ACK_CONTEXT.pack(incoming.written))
        if incoming.has_last_chunk and incoming.written == incoming.expected:
            self._received(incoming, message)
        else:
            self._write_queued(incoming)

    # -- installing ---------------------------------------------------------------------------------------------------

    def _received(self, incoming: IncomingTransfer, message: Message) -> None:
        sink = incoming.sink
        assert sink is not None
        if not sink.complete:
            self._failed(incoming, message, "the snapshot is truncated")
            return
        self._started_at = incoming.started_at
        self._incoming, self._complete = None, incoming
        self.preparing = True
        self._metrics.snapshots.installing = 1
        snapshots = self._metrics.snapshots
        snapshots.receiving.clear()
        snapshots.count(snapshots.received, message.sender)
        snapshots.observe(snapshots.receive_seconds, message.sender, self._now - incoming.started_at)
        self._logger.info("received a snapshot", sender=member(message.sender), index=message.index, bytes=sink.bytes)

        def prepare() -> Callable[[], None]:
            try:
                prepared = self._storage.complete(sink)
            except Exception as error:
                sink.close()
                reason = self._reason(error)
                return lambda: self._prepare_failed(incoming, message, reason)
            return lambda: self._ready(prepared, message.sender)

        self._submit(prepare)

    def _prepare_failed(self, incoming: IncomingTransfer, message: Message, reason: str) -> None:
        self.preparing = False
        self._metrics.snapshots.installing = 0
        self._failed(incoming, message, reason)

    def _ready(self, prepared: Prepared, sender: int) -> None:
        """Offers a durable, opened snapshot to the Raft core, and discards it if the core no longer needs it."""
        self.preparing = False
        if self._may_receive_from(sender) and self._raft.restore(prepared.snapshot):
            self.prepared = prepared
            return
        self._metrics.snapshots.installing = 0
        self._logger.info("discarded a snapshot that is no longer needed", index=prepared.snapshot.index)

        def discard() -> Callable[[], None]:
            self._storage.discard(prepared.store)
            return lambda: None

        self._submit(discard)

    def installed(self, now: float, swap: Callable[[], None]) -> None:
        """Records that the store has switched to the snapshot, and runs `swap` on a worker to update the
        directories."""
        prepared, self.prepared = self.prepared, None
        assert prepared is not None and prepared.store is not None
        self._metrics.snapshots.installing = 0
        self._metrics.snapshots.install_seconds.add(now - self._started_at)
        self._logger.info(
            "snapshot is installed",
            index=prepared.snapshot.index,
            term=prepared.snapshot.term,
            revision=prepared.store.revision,
            seconds=round(now - self._started_at, 3),
        )

        self.renaming = True

        def work() -> Callable[[], None]:
            swap()
            return self._swapped

        self._submit(work)

    def _swapped(self) -> None:
        self.renaming = False
