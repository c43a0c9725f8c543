"""The leader's replication progress for each member: how far its log matches, and which appends are in flight.

PROBE      At most one append is in flight, and `next` is a guess.
           Entered initially, after a gap, and when the peer is unreachable.
REPLICATE  Appends are pipelined, and `next` is ahead of `match` by the entries in flight.
           Entered after an acknowledgement.
SNAPSHOT   No appends are sent while the caller transfers a snapshot.
           Entered when the next entry that the member needs has been released from the log.
"""

from __future__ import annotations

from collections import deque
from enum import IntEnum
from typing import Final

from .invariants import Invariant, InvariantViolation

NEVER: Final = -(1 << 62)
"""A tick value earlier than any real tick."""


class ProgressState(IntEnum):
    """How appends are sent to a member."""

    PROBE = 0
    REPLICATE = 1
    SNAPSHOT = 2


# Plain constants, because looking up an enum member on every comparison is slow.
PROBE: Final = ProgressState.PROBE
REPLICATE: Final = ProgressState.REPLICATE
SNAPSHOT: Final = ProgressState.SNAPSHOT


class Progress:
    """A leader's view of one member, in one term. Ticks are the leader's own count."""

    __slots__ = (
        "acked_sequence",
        "answered_tick",
        "cannot_append",
        "caught_up_tick",
        "eager",
        "fetching",
        "inflight",
        "inflight_bytes",
        "mark_index",
        "mark_tick",
        "match",
        "memory_full",
        "next",
        "pending_snapshot",
        "probe_sent",
        "sent_commit",
        "sent_index",
        "sent_term",
        "state",
        "storage_stalled",
        "volume_full",
    )

    def __init__(self, next_index: int) -> None:
        self.match = 0
        """Highest index that the member acknowledged as durable to this leader in this term (M15)."""
        self.next = next_index
        """Index of the next entry to send."""
        self.state: ProgressState = PROBE
        self.probe_sent = False
        """In PROBE, whether an append is in flight, which pauses further appends."""
        self.inflight: deque[tuple[int, int]] = deque()
        """The (last index, size in bytes) of each non-empty append in flight."""
        self.inflight_bytes = 0
        self.sent_commit = 0
        """Highest commit index sent in an append."""
        self.eager = False
        """Whether a client or watcher on the member is waiting for commits."""
        self.storage_stalled = True
        """Whether the member's storage is stalled. That is assumed until its first heartbeat response."""
        self.volume_full = False
        """Whether the member has reported that it has no room for more data."""
        self.memory_full = False
        """Whether the last heartbeat response reported that the member's memory is full."""
        self.cannot_append = False
        """Whether the member has reported that it accepts no entries."""
        self.sent_index = self.sent_term = 0
        """The last entry sent. Its term is kept here because the entry may be dropped from the leader's memory."""
        self.answered_tick = NEVER
        """The tick of the member's last response of any type."""
        self.acked_sequence = 0
        """Highest read round that the member has confirmed."""
        self.pending_snapshot = 0
        """In SNAPSHOT, the index of the snapshot being sent, or 0 if none is."""
        self.fetching = 0
        """The first index of the pending fetch of old entries from disk, or 0 if there is none."""
        self.mark_index = next_index - 1
        self.mark_tick = NEVER
        self.caught_up_tick = NEVER
        """The latest tick at which the leader had only entries that the member is now known to have. This measures lag
        in time (M12)."""

    def advance_match(self, index: int) -> bool:
        """Records a durable acknowledgement up to `index`. Returns whether `match` advanced."""
        while self.inflight and self.inflight[0][0] <= index:
            self.inflight_bytes -= self.inflight.popleft()[1]
        self.next = max(self.next, index + 1)
        if index <= self.match:
            return False
        self.match = index
        self.probe_sent = False
        return True

    def set_own_match(self, index: int) -> None:
        """Advances the leader's own match index."""
        if index < self.match:
            raise InvariantViolation(Invariant.MATCH_NEVER_LOWERED, f"own match {self.match} to {index}")
        self.match = index
        self.next = max(self.next, index + 1)

    def become_probe(self) -> None:
        """Enters PROBE: discards the in-flight state and searches again for the point where the logs match."""
        self.state = PROBE
        self.pending_snapshot = 0
        self.next = self.match + 1
        self.probe_sent = False
        self.inflight.clear()
        self.inflight_bytes = 0

    def become_snapshot(self) -> None:
        """Enters SNAPSHOT, because the next entry that the member needs is no longer in the log."""
        self.become_probe()
        self.state = SNAPSHOT
        self.pending_snapshot = 0

    def become_replicate(self) -> None:
        """Enters REPLICATE: the logs agree up to `match`, and appends are pipelined from there."""
        self.state = REPLICATE
        self.pending_snapshot = 0
        self.next = self.match + 1
        self.probe_sent = False
        self.inflight.clear()
        self.inflight_bytes = 0

    def rejected(self, index: int, hint: int) -> bool:
        """Handles a rejected append whose previous entry was at `index`. The logs may match at `hint`.

        Returns False if the rejection is stale and was ignored.
        """
        if self.state is REPLICATE:
            if index <= self.match:
                return False
            self.become_probe()
            return True
        if self.state is SNAPSHOT or self.next - 1 != index:
            return False
        self.next = max(min(index, hint + 1), self.match + 1)
        self.probe_sent = False
        return True

    def sent(self, last_index: int, last_term: int, size_bytes: int) -> None:
        """Records that an append with entries up to (last_term, last_index) was sent."""
        self.sent_index, self.sent_term = last_index, last_term
        if self.state is REPLICATE:
            self.next = last_index + 1
            self.inflight.append((last_index, size_bytes))
            self.inflight_bytes += size_bytes
        else:
            self.probe_sent = True

    def full(self, max_messages: int, max_bytes: int) -> bool:
        """Returns whether the limit on in-flight messages or bytes is reached."""
        return len(self.inflight) >= max_messages or self.inflight_bytes >= max_bytes

    def note_caught_up(self, last_index: int, tick: int) -> None:
        """Updates `caught_up_tick`.

        `mark_index` was the leader's last index at `mark_tick`. Once `match` reaches it, the member is caught up as of
        that tick, and a new mark is set.
        """
        if self.match >= self.mark_index:
            self.caught_up_tick = self.mark_tick
            self.mark_index = last_index
            self.mark_tick = tick
            if self.match >= last_index:
                self.caught_up_tick = tick
