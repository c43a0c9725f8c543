"""Sends snapshots to members that can no longer catch up from the log.

The Raft core decides which member needs a snapshot. A worker opens a read view of the backend (`SnapshotSource`) and
reads it in chunks. The chunks are sent as SNAPSHOT messages on the member's connection, with at most `WINDOW_BYTES`
unacknowledged. They stay in memory until they are acknowledged, so a lost chunk is resent without being read twice. The
receiver acknowledges the offset up to which it has written everything. After a broken connection, the transfer resumes
from that offset.

The view prevents backend pages from being reused. A transfer is therefore abandoned if it makes no progress for
`STALL_SECONDS`, or takes longer than `transfer_timeout_seconds`. A new transfer then starts with a new view. At most
`MAX_TRANSFERS` transfers run at a time.
"""

from __future__ import annotations

import struct
from collections import deque
from collections.abc import Callable
from queue import Full
from typing import NamedTuple

from raftkv_node._engine import crc32c
from raftkv_node.raft.messages import Message
from raftkv_node.raft.raft import Raft
from raftkv_node.server.metrics.counters import Metrics
from raftkv_node.server.runtime.log import Logger, member
from raftkv_node.server.runtime.workers import Workers
from raftkv_node.store.backend.snapshot import SnapshotSource

CHUNK_BYTES = 256 << 10
"""Maximum size of the snapshot chunk in one message."""
WINDOW_BYTES = 2 << 20
"""Maximum number of bytes of one transfer that are read but not yet acknowledged."""
CHUNKS_PER_JOB = 4
"""Maximum number of chunks that a worker reads or writes in one job. Half a window lets both members work at once."""
MAX_TRANSFERS = 16
"""Maximum number of concurrent transfers, as in etcd. Further members wait."""
STALL_SECONDS = 30.0
BASE_TIMEOUT_SECONDS = 600.0
SLOWEST_BYTES_PER_SECOND = 1 << 20
"""A transfer may take `BASE_TIMEOUT_SECONDS` plus the time that its size needs at this rate. A distant member, or one
with a slow disk, must still be able to receive a large backend."""
RESEND_SECONDS = 0.5
"""Time without a response after which chunks are resent. It grows with an election timeout above one second, because a
longer round trip would otherwise count as a loss and keep the window from growing."""
RESEND_MAXIMUM_SECONDS = 5.0
RETRY_SECONDS = 1.0
RETRY_MAXIMUM_SECONDS = 30.0
"""Upper limit of the delay after a failed transfer. The delay starts at `RETRY_SECONDS` and doubles with each
failure."""
DISPUTED = "a dispute is open, and the two members are not known to hold the same data"

CHUNK_CONTEXT = struct.Struct("<QIB")
"""Context of a SNAPSHOT message: the chunk's offset, the CRC32C of its bytes, and 1 if it is the last chunk."""
ACK_CONTEXT = struct.Struct("<Q")
"""Context of a SNAPSHOT_RESPONSE message: the offset up to which the receiver has written everything."""


def transfer_timeout_seconds(size_bytes: int) -> float:
    """Returns the maximum duration of a transfer of `size_bytes`, even if it makes steady progress."""
    return BASE_TIMEOUT_SECONDS + size_bytes / SLOWEST_BYTES_PER_SECOND


class Chunk(NamedTuple):
    """A chunk of the snapshot stream. It is kept until it is acknowledged."""

    offset: int
    data: bytes
    last: bool

    @property
    def end(self) -> int:
        return self.offset + len(self.data)


class OutgoingTransfer:
    """The state of one outgoing snapshot transfer."""

    def __init__(self, peer: int, number: int, source: SnapshotSource, now: float, resend_seconds: float) -> None:
        self.peer = peer
        self.number = number
        self.source = source
        self.started_at = self.progressed_at = now
        self.reading = False
        self.closed = False
        self.unacknowledged: deque[Chunk] = deque()
        self.sent = 0
        """Number of unacknowledged chunks that have been sent since the last suspected loss."""
        self.read_bytes = 0
        self.acknowledged_bytes = 0
        self.window = CHUNK_BYTES
        """The send window in bytes. It doubles with each acknowledgement, and drops to one chunk on a suspected
        loss."""
        self.resend_at = now + resend_seconds
        self.resend_seconds = resend_seconds
        self.last: Chunk | None = None

    @property
    def complete(self) -> bool:
        """Whether the receiver has written the whole snapshot, and only has to install it."""
        return self.last is not None and self.acknowledged_bytes >= self.last.end


class SnapshotSender:
    """Manages all of this member's outgoing snapshot transfers. Runs on the event loop thread."""

    def __init__(
        self,
        raft: Raft,
        workers: Workers,
        metrics: Metrics,
        logger: Logger,
        open_source: Callable[[], SnapshotSource],
        election_seconds: float = 1.0,
        may_send_to: Callable[[int], bool] = lambda _peer: True,
    ) -> None:
        """Initializes the sender. `open_source` is called on a worker thread."""
        self._raft = raft
        self._workers = workers
        self._metrics = metrics
        self._logger = logger
        self._open_source = open_source
        self._may_send_to = may_send_to
        self.withheld: set[int] = set()
        """The members that were denied a snapshot because of a dispute (D22). The reader resets it."""
        self._resend_seconds = min(RESEND_SECONDS * max(election_seconds, 1.0), RESEND_MAXIMUM_SECONDS)
        self._running: dict[int, OutgoingTransfer] = {}
        self._opening: set[int] = set()
        self._failures: dict[int, tuple[int, float]] = {}
        """For each member, the number of consecutive failures and the earliest time for the next transfer."""
        self._last_transfer_number = 0
        self._withheld_log_at = 0.0
        self._now = 0.0
        """Time of the latest tick or request. The retry delay after a worker's failure starts at this time."""

    @property
    def running(self) -> int:
        """Number of transfers in progress, including those whose view is still being opened."""
        return len(self._running) + len(self._opening)

    def forget_members(self, removed: frozenset[int]) -> None:
        """Discards the retry delays of removed members."""
        for peer in removed.intersection(self._failures):
            del self._failures[peer]

    def snapshot_indexes(self) -> dict[int, int]:
        """Returns the index of each snapshot that is being sent, by receiver, which will need the entries after it."""
        return {peer: transfer.source.index for peer, transfer in self._running.items()}

    # -- starting and stopping transfers -------------------------------------------------------------------------------

    def start(self, peer: int, now: float) -> None:
        """Starts a transfer to `peer` at the Raft core's request. Reports a failure during backoff or at the limit."""
        self._now = now
        if peer in self._opening:
            return  # a view is already being opened for an earlier term, and is used for this request
        self._close(peer)
        if not self._may_send_to(peer):
            self.withheld.add(peer)
            if now >= self._withheld_log_at:
                self._withheld_log_at = now + RETRY_MAXIMUM_SECONDS
                self._logger.warn("withholding a snapshot", to=member(peer), reason=DISPUTED)
            self._raft.snapshot_failed(peer)
            return
        _, not_before = self._failures.get(peer, (0, 0.0))
        if now < not_before or self.running >= MAX_TRANSFERS:
            self._raft.snapshot_failed(peer)
            return

        def work() -> None:
            try:
                source = self._open_source()
            except Exception as error:
                reason = str(error)
                self._workers.done.append(lambda: self._open_failed(peer, reason))
                return
            self._workers.done.append(lambda: self._opened(peer, source, now))

        try:
            self._workers.submit(work)
        except Full:
            self._raft.snapshot_failed(peer)
            return
        self._opening.add(peer)

    def _open_failed(self, peer: int, reason: str) -> None:
        self._opening.discard(peer)
        self._failed(peer, self._now, reason)

    def _opened(self, peer: int, source: SnapshotSource, now: float) -> None:
        self._opening.discard(peer)
        if not self._raft.snapshot_started(peer, source.index):
            source.close()
            return
        self._last_transfer_number += 1
        transfer = OutgoingTransfer(peer, self._last_transfer_number, source, now, self._resend_seconds)
        self._running[peer] = transfer
        self._metrics.snapshots.sending[peer] = 1
        self._logger.info(
            "sending a snapshot", to=member(peer), index=source.index, term=source.term, bytes=source.size_bytes
        )
        self._pump(transfer)

    def _close(self, peer: int) -> OutgoingTransfer | None:
        transfer = self._running.pop(peer, None)
        if transfer is not None:
            transfer.closed = True
            self._metrics.snapshots.sending.pop(peer, None)
            if not transfer.reading:
                transfer.source.close()
        return transfer

    def _failed(self, peer: int, now: float, reason: str) -> None:
        failures = self._failures.get(peer, (0, 0.0))[0] + 1
        delay = min(RETRY_SECONDS * 2 ** min(failures - 1, 16), RETRY_MAXIMUM_SECONDS)
        self._failures[peer] = (failures, now + delay)
        self._metrics.snapshots.count(self._metrics.snapshots.send_failures, peer)
        self._logger.warn("failed to send a snapshot", to=member(peer), reason=reason)
        self._raft.snapshot_failed(peer)

    def abandon(self) -> None:
        """Cancels all transfers."""
        for peer in list(self._running):
            self._close(peer)

    # -- chunks --------------------------------------------------------------------------------------------------------

    def _pump(self, transfer: OutgoingTransfer) -> None:
        """Sends as many chunks as the window allows, and reads ahead up to the maximum window size."""
        inflight_bytes = sum(
            len(chunk.data) for _, chunk in zip(range(transfer.sent), transfer.unacknowledged, strict=False)
        )
        while transfer.sent < len(transfer.unacknowledged) and (not transfer.sent or inflight_bytes < transfer.window):
            chunk = transfer.unacknowledged[transfer.sent]
            self._send(transfer, chunk)
            transfer.sent += 1
            inflight_bytes += len(chunk.data)
        if (
            not transfer.reading
            and transfer.last is None
            and transfer.read_bytes - transfer.acknowledged_bytes < WINDOW_BYTES
        ):
            self._read(transfer)

    def _send(self, transfer: OutgoingTransfer, chunk: Chunk) -> None:
        context = CHUNK_CONTEXT.pack(chunk.offset, crc32c(chunk.data), chunk.last)
        source = transfer.source
        self._raft.send_snapshot(transfer.peer, source.index, source.term, transfer.number, context, chunk.data)
        self._metrics.snapshots.sent_bytes += len(chunk.data)

    def _read(self, transfer: OutgoingTransfer) -> None:
        source, start = transfer.source, transfer.read_bytes
        end = min(start + CHUNKS_PER_JOB * CHUNK_BYTES, transfer.acknowledged_bytes + WINDOW_BYTES)

        def work() -> None:
            try:
                offsets = range(start, end, CHUNK_BYTES)
                chunks = [Chunk(at, source.read(CHUNK_BYTES), source.done) for at in offsets if not source.done]
            except Exception as error:
                reason = str(error)
                self._workers.done.append(lambda: self._read_failed(transfer, reason))
                return
            self._workers.done.append(lambda: self._chunks_read(transfer, chunks))

        try:
            self._workers.submit(work)
        except Full:
            return  # retried at the next tick
        transfer.reading = True

    def _read_failed(self, transfer: OutgoingTransfer, reason: str) -> None:
        transfer.reading = False
        if transfer.closed:
            transfer.source.close()
            return
        self._close(transfer.peer)
        self._failed(transfer.peer, self._now, reason)

    def _chunks_read(self, transfer: OutgoingTransfer, chunks: list[Chunk]) -> None:
        transfer.reading = False
        if transfer.closed:
            transfer.source.close()
            return
        transfer.read_bytes = chunks[-1].end
        transfer.unacknowledged += chunks
        if chunks[-1].last:
            transfer.last = chunks[-1]
        self._pump(transfer)

    def handle_response(self, message: Message, now: float) -> None:
        """Handles a SNAPSHOT_RESPONSE, which acknowledges an offset or rejects the transfer."""
        transfer = self._running.get(message.sender)
        if transfer is None or transfer.number != message.sequence or len(message.context) != ACK_CONTEXT.size:
            return
        if message.reject:
            self._close(transfer.peer)
            self._failed(transfer.peer, now, "the receiver rejected the transfer")
            return
        (acknowledged,) = ACK_CONTEXT.unpack(message.context)
        if transfer.complete and acknowledged == transfer.acknowledged_bytes:
            transfer.progressed_at = now  # The receiver is still building its index.
        if acknowledged <= transfer.acknowledged_bytes:
            return
        while transfer.unacknowledged and transfer.unacknowledged[0].end <= acknowledged:
            transfer.unacknowledged.popleft()
            transfer.sent = max(0, transfer.sent - 1)
        transfer.acknowledged_bytes = acknowledged
        transfer.progressed_at = now
        transfer.resend_seconds = self._resend_seconds
        transfer.resend_at = now + self._resend_seconds
        transfer.window = min(2 * transfer.window, WINDOW_BYTES)
        self._pump(transfer)

    def tick(self, now: float) -> None:
        """Closes finished, stalled and overdue transfers, and resends chunks that appear to be lost."""
        self._now = now
        for peer, transfer in list(self._running.items()):
            if not self._raft.awaits_snapshot(peer):
                self._finish(transfer, now)
            elif not self._may_send_to(peer):
                self._close(peer)
                self._failed(peer, now, DISPUTED)
            elif now - transfer.started_at >= transfer_timeout_seconds(transfer.source.size_bytes):
                self._close(peer)
                self._failed(peer, now, "the transfer exceeded its time limit")
            elif now - transfer.progressed_at >= STALL_SECONDS:
                self._close(peer)
                self._failed(peer, now, "the receiver stopped acknowledging chunks")
            else:
                if now >= transfer.resend_at:
                    self._resend(transfer, now)
                self._pump(transfer)

    def _resend(self, transfer: OutgoingTransfer, now: float) -> None:
        """Rewinds to the first unacknowledged chunk, shrinks the window and backs off.

        If all chunks are acknowledged, the last one is resent to ask whether the snapshot is installed.
        """
        transfer.resend_seconds = min(2 * transfer.resend_seconds, RESEND_MAXIMUM_SECONDS)
        transfer.resend_at = now + transfer.resend_seconds
        transfer.window = CHUNK_BYTES
        transfer.sent = 0
        if transfer.complete and transfer.last is not None:
            self._send(transfer, transfer.last)

    def _finish(self, transfer: OutgoingTransfer, now: float) -> None:
        """Closes a transfer because the receiver has the snapshot, or because this member is no longer the leader."""
        self._close(transfer.peer)
        if not self._raft.is_leader:
            self._logger.info(
                "cancelled a snapshot transfer: no longer the leader",
                to=member(transfer.peer),
                bytes=transfer.acknowledged_bytes,
            )
            return
        self._failures.pop(transfer.peer, None)
        snapshots = self._metrics.snapshots
        snapshots.count(snapshots.sent, transfer.peer)
        snapshots.observe(snapshots.send_seconds, transfer.peer, now - transfer.started_at)
        self._logger.info(
            "snapshot was sent",
            to=member(transfer.peer),
            index=transfer.source.index,
            bytes=transfer.acknowledged_bytes,
            seconds=round(now - transfer.started_at, 3),
        )
