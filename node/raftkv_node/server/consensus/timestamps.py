"""Writes timestamps into the Raft log, so that a backup of the log can be restored to a point in time.

Entries carry no timestamp of their own, because that would add a cost to every write. Instead the leader appends a
timestamp entry at most once per second. It does so only if entries were appended since the last timestamp, so an idle
cluster writes nothing. Every entry before a timestamp entry existed at that time.
"""

from __future__ import annotations

from collections.abc import Callable
from time import time
from typing import Final

from raftkv_node.raft.errors import ProposalError
from raftkv_node.raft.raft import Raft
from raftkv_node.store import commands
from raftkv_node.store.store import Store

SECONDS: Final = 1.0
NO_MEMBER: Final = 0
"""The origin of timestamp entries. They are not client writes that arrived through a member."""


def unix_milliseconds() -> int:
    """Returns this host's wall-clock time in milliseconds since the Unix epoch."""
    return int(time() * 1000)


class Timestamps:
    """Appends timestamp entries to the log while this member is the leader. Runs on the event loop thread."""

    def __init__(self, raft: Raft, store: Store, wall_clock: Callable[[], int]) -> None:
        self._wall_clock = wall_clock
        self._raft = raft
        self._store = store
        self._next = 0.0
        self._marked_index = self._last_timestamp = 0

    def tick(self, now: float) -> None:
        """Appends a timestamp entry if one is due. Must be called only on a leader that can append now."""
        raft, store = self._raft, self._store
        if now < self._next or raft.last_index <= self._marked_index:
            return
        if store.applied_term != raft.term:
            return  # timestamps from earlier leaders may not be applied yet
        timestamp = self._wall_clock()
        if timestamp <= max(self._last_timestamp, store.newest_time):
            return  # the clock was set back, or an earlier leader's clock was ahead
        payload = commands.TIMESTAMP.pack(timestamp)
        try:
            ref = raft.propose(commands.encode_batch(NO_MEMBER, timestamp, (commands.TIME,), (payload,)))
        except ProposalError:
            return
        self._marked_index, self._last_timestamp = ref.index, timestamp
        self._next = now + SECONDS
