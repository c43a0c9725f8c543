"""Data structures for watchers, their streams, and their pending output."""

from __future__ import annotations

from bisect import bisect_left
from collections import deque
from collections.abc import Callable, Sequence
from typing import Final

from raftkv_node.pb import rpc_pb2
from raftkv_node.store.encoding import varint
from raftkv_node.store.mvcc.state import Event, RevisionEvents
from raftkv_node.store.watch.codec import Variant
from raftkv_node.store.watch.interval_map import IntervalMap
from raftkv_node.store.watch.large_revision import LargeRevision

OUTPUT_BUDGET_BYTES: Final = 16 << 20
"""After this many bytes of events, pending output is passed to the transport without waiting for the end of the
turn."""
BLOCKED_QUEUE_BYTES: Final = 1 << 60
"""A sentinel queue size that makes a stream appear full while it has a large revision to send first."""

_Request = rpc_pb2.WatchRequest
_Create = rpc_pb2.WatchCreateRequest

WATCHER_BYTES: Final = 1024
"""The estimated memory of a watcher with its own group, apart from its keys."""

MANY_CHANGES: Final = 1000
"""A revision with at least this many changes is matched by binary search instead of event by event."""


def events_exceed(limit_bytes: int, events: Sequence[Event]) -> bool:
    """Returns whether the events' records and previous records total more than `limit_bytes`."""
    for event in events:
        limit_bytes -= len(event.record)
        if event.prev is not None:
            limit_bytes -= len(event.prev)
        if limit_bytes < 0:
            return True
    return False


class Group:
    """The synced watchers of one interval."""

    __slots__ = ("end", "key", "watchers")

    def __init__(self, key: bytes, end: bytes | None) -> None:
        self.key = key
        self.end = end
        self.watchers: dict[Watcher, None] = {}


class SyncedWatchers:
    """The synced watchers, which have received all published events, grouped by key range."""

    def __init__(self) -> None:
        self._keys: dict[bytes, Group] = {}
        """The groups that watch a single key."""
        self._ranges: IntervalMap[Group] = IntervalMap()

    def groups(self) -> list[Group]:
        """Returns all groups."""
        return [*self._keys.values(), *self._ranges.values()]

    def match(self, events: Sequence[RevisionEvents]) -> dict[Group, list[RevisionEvents]]:
        """Returns the events in each group's range, by revision. Groups without any are omitted."""
        touched: dict[Group, list[RevisionEvents]] = {}
        keys, ranges = self._keys, self._ranges
        has_ranges = len(ranges) > 0
        if not (keys or has_ranges):
            return touched
        many_changes = max(MANY_CHANGES, len(keys) + len(ranges))  # `_match_ordered` visits every group.
        for revision, changes in events:
            if len(changes) >= many_changes and self._match_ordered(revision, changes, touched):
                continue
            for event in changes:
                group = keys.get(event.key)
                found = ranges.containing(event.key) if has_ranges else []
                if group is not None:
                    found.append(group)
                for group in found:
                    batch = touched.setdefault(group, [])
                    if batch and batch[-1][0] == revision:
                        batch[-1][1].append(event)
                    else:
                        batch.append((revision, [event]))
        return touched

    def _match_ordered(self, revision: int, changes: list[Event], touched: dict[Group, list[RevisionEvents]]) -> bool:
        """Matches a revision's key-ordered changes, such as a range deletion's, by giving each group a slice of them.

        The slices are added to `touched`. Returns False, without matching, if the changes are not in key order.
        """
        ordered = [event.key for event in changes]
        if ordered != sorted(ordered):
            return False
        for group in self.groups():
            end = len(ordered) if group.end is None else bisect_left(ordered, group.end)
            selected = changes[bisect_left(ordered, group.key) : end]
            if selected:
                touched.setdefault(group, []).append((revision, selected))
        return True

    def join(self, watcher: Watcher) -> None:
        """Adds a watcher to the group for its range, so that it receives newly applied events."""
        key, end = watcher.key, watcher.end
        group: Group | None
        if end == key + b"\0":
            group = self._keys.get(key)
            if group is None:
                group = self._keys[key] = Group(key, end)
        else:
            group = self._ranges.get(key, end)
            if group is None:
                group = Group(key, end)
                self._ranges.set(key, end, group)
        group.watchers[watcher] = None
        watcher.group = group

    def leave(self, watcher: Watcher) -> None:
        """Removes a watcher from its group. Does nothing if the watcher is unsynced."""
        group = watcher.group
        if group is None:
            return
        watcher.group = None
        del group.watchers[watcher]
        if not group.watchers:
            if group.end == group.key + b"\0":
                del self._keys[group.key]
            else:
                self._ranges.remove(group.key, group.end)


class Output:
    """The output queues and flow control state that all streams of a `WatchHub` share."""

    def __init__(self, stream_limit_bytes: int) -> None:
        self.stream_limit_bytes = stream_limit_bytes
        """The limit on a stream's queued bytes, above which it receives no further events."""
        self.with_output: dict[WatchStream, None] = {}
        """Streams with responses for the transport."""
        self.sending: dict[WatchStream, None] = {}
        """Streams that have large revisions to send in pieces."""
        self.ready: dict[Watcher, None] = {}
        """Unsynced watchers whose streams have capacity."""
        self.events_total = 0
        self.budget_bytes = OUTPUT_BUDGET_BYTES
        """The bytes of events that may still be queued before pending output must be passed to the transport."""
        self.congested = False
        self.on_flush: Callable[[], None] | None = None
        """A callback that passes the pending output to the transport."""

    def set_congested(self, congested: bool) -> None:
        """Sets whether the transport is congested, and resets the output budget. The budget is 0 while congested."""
        self.congested = congested
        self.budget_bytes = 0 if congested else OUTPUT_BUDGET_BYTES

    def flush(self) -> int:
        """Passes pending output to the transport, if there is one. Returns the new output budget in bytes."""
        if self.on_flush is not None:
            self.on_flush()
        else:
            self.set_congested(self.congested)
        return self.budget_bytes


class Watcher:
    """One watch.  `next_revision` is the first revision whose events it has not been given."""

    __slots__ = (
        "client",
        "end",
        "group",
        "head",
        "id",
        "key",
        "next_revision",
        "progress",
        "quiet",
        "requested_revision",
        "stream",
        "variant",
    )

    def __init__(
        self, stream: WatchStream, watch_id: int, key: bytes, end: bytes | None, start: int, *, request: _Create
    ) -> None:
        self.stream = stream
        self.client = stream.client
        """The client to which the watcher's memory is charged. The stream's client may change."""
        self.id = watch_id
        self.key = key
        self.end = end
        self.next_revision = start
        self.requested_revision: int = request.start_revision
        """The requested start revision. Until the store reaches it, the watcher gets no events or progress
        notifications."""
        self.variant = Variant(
            request.prev_kv, _Create.NOPUT in request.filters, _Create.NODELETE in request.filters, request.fragment
        )
        self.progress = request.progress_notify
        self.quiet = True
        """Whether no events were sent since the last progress notification was due."""
        self.group: Group | None = None
        """The watcher's group, or None while it is unsynced."""
        self.head = b"\x10" + varint(watch_id) if watch_id else b""

    @property
    def size_bytes(self) -> int:
        """The estimated memory of the watcher."""
        return WATCHER_BYTES + len(self.key) + len(self.end or b"")


class PendingRevision:
    """A large revision that is being sent to one watcher, with the number of the next piece."""

    __slots__ = ("large", "next_piece", "watcher")

    def __init__(self, watcher: Watcher, large: LargeRevision) -> None:
        self.watcher = watcher
        self.large = large
        self.next_piece = 0


class WatchStream:
    """One client's stream of watches."""

    def __init__(
        self,
        shared: Output,
        next_progress: float,
        progress_seconds: float,
        handle: Callable[[WatchStream, _Request], None],
    ) -> None:
        self.shared = shared
        self.client: str | int = 0
        """Identifies the stream's user or connection. Clients take turns at reading history."""
        self.watchers: dict[int, Watcher] = {}
        self.output: list[bytes] = []
        self.output_bytes = 0
        self.queued_bytes = 0
        """The bytes queued outside `output`, or `BLOCKED_QUEUE_BYTES` while a large revision is pending."""
        self.transport_bytes = 0
        """The bytes that the transport holds for this stream."""
        self.closed = False
        self.progress_seconds = progress_seconds
        self.next_progress = next_progress
        self.waiting: dict[Watcher, None] = {}
        """Unsynced watchers that are waiting for this stream to have capacity."""
        self.large_revisions: deque[PendingRevision] = deque()
        """Large revisions to send, in order."""
        self.sending = False
        """Whether the first large revision is being sent. No other response may come between its pieces."""
        self.reading = False
        """Whether a worker is reading a piece of that revision."""
        self.drained = False
        """Whether the transport has sent most of its queued data since that read started."""
        self._handle = handle
        self._next_id = 0

    @property
    def full(self) -> bool:
        """Whether the stream's queued bytes exceed its limit."""
        return self.queued_bytes + self.output_bytes > self.shared.stream_limit_bytes

    @property
    def has_capacity(self) -> bool:
        """Whether the stream's queue is at most half full, so that history can be read for it again."""
        return 2 * (self.queued_bytes + self.output_bytes) <= self.shared.stream_limit_bytes

    def set_queued(self, queued_bytes: int) -> None:
        """Records the bytes that the transport still holds, and resumes waiting watchers if there is capacity."""
        self.transport_bytes = queued_bytes
        self.queued_bytes = BLOCKED_QUEUE_BYTES if self.large_revisions else queued_bytes
        if self.waiting and self.has_capacity:
            self.shared.ready.update(self.waiting)
            self.waiting.clear()

    def receive(self, request: _Request) -> None:
        """Handles a client's message."""
        self._handle(self, request)

    def new_id(self) -> int:
        """Returns a watch id that is unused on this stream."""
        while self._next_id in self.watchers:
            self._next_id += 1
        self._next_id += 1
        return self._next_id - 1

    def send(self, responses: Sequence[bytes]) -> None:
        """Queues encoded responses."""
        if not self.output and not self.sending:
            self.shared.with_output[self] = None
        self.output += responses
        self.output_bytes += sum(map(len, responses))
