"""A watch that resumes from its last revision when its connection breaks."""

from __future__ import annotations

import time
from collections import deque
from typing import Any

from raftkv_client.errors import COMPACTED, Compacted, DeadlineExceeded, Error, Unavailable, error_of
from raftkv_client.members import Members, pause_after
from raftkv_client.protocol import answer_to, message
from raftkv_client.requests import event
from raftkv_client.steps import Failure, Flow, Metadata, Open, Pause, Receive, Stream
from raftkv_client.values import Event

_METHOD = "Watch/Watch"
_CONNECTS_AGAIN = ("UNAVAILABLE", "INTERNAL", "CANCELLED")
"""Status codes on which the watch reconnects: the member stopped, the connection broke, or the leader was lost."""
_BUSY = "etcdserver: too many requests"


class Watching:
    """Delivers the events of a key range in revision order, each exactly once.

    A single create request opens the stream, and nothing else is sent on it. Reconnecting therefore works like the
    first connection: it watches from the revision after the last one that was received completely.
    """

    def __init__(
        self,
        members: Members,
        key: bytes,
        end: bytes = b"",
        start_revision: int = 0,
        previous: bool = False,
        timeout: float | None = None,
    ) -> None:
        self._members = members
        self._wish = {"key": key, "range_end": end, "prev_kv": previous, "progress_notify": True}
        self._next = start_revision
        self._deadline = None if timeout is None else time.monotonic() + timeout
        self._pending: deque[Event] = deque()
        self._delivered = start_revision - 1
        self._stream: Stream | None = None
        self._intact = False
        self._metadata: Metadata = ()
        self._failures = 0
        self._opened = 0.0
        self.created = False
        self.closed = False
        self.member = members.current

    @property
    def revision(self) -> int:
        """The last revision whose events have all been delivered, or -1 if the start revision is not known yet."""
        return self._delivered

    def close(self) -> None:
        """Cancels the watch, from any thread. A pending `next` returns None."""
        self.closed = True
        if self._stream is not None:
            self._stream.cancel()

    def open(self) -> Flow[None]:
        """Waits until a member has created the watch. No event after that point is missed.

        Raises:
            Error: if the watch is not created within the client's request timeout.
        """
        give_up = time.monotonic() + self._members.timeout
        while not (self.created or self.closed):
            yield from self._advance(give_up)

    def next(self) -> Flow[Event | None]:
        """Returns the next event, or None if the watch was closed."""
        while not self._pending:
            if self.closed:
                return None
            yield from self._advance(None)
        found = self._pending.popleft()
        if not self._pending or self._pending[0].kv.mod_revision > found.kv.mod_revision:
            self._delivered = found.kv.mod_revision
        return found

    def _advance(self, give_up: float | None) -> Flow[None]:
        """Receives and processes one response, connecting first if necessary, or handles one failure."""
        try:
            if not self._intact:
                yield from self._connect()
            # A cancelled wait (for example, a cancelled task) may have lost a response, so the next wait must
            # reconnect.
            stream, self._intact = self._stream, False
            assert stream is not None
            answer = answer_to(_METHOD).FromString((yield Receive(stream)))
            if answer.canceled:
                self._refused(answer)
            self._intact = True
            self._failures = 0
            self._take(answer)
        except GeneratorExit:
            if self._stream is not None:
                self._stream.cancel()
            raise
        except Failure as failure:
            if not self.closed:
                yield from self._broken(failure, give_up)

    def _connect(self) -> Flow[None]:
        now = time.monotonic()
        try:
            self._metadata = yield from self._members.metadata(False, now + self._members.timeout)
        except (Unavailable, DeadlineExceeded) as error:
            raise Failure("UNAVAILABLE", str(error)) from None
        left = None if self._deadline is None else max(0.0, self._deadline - now)
        create = message("WatchCreateRequest")(start_revision=self._next, **self._wish)
        asked = message("WatchRequest")(create_request=create).SerializeToString()
        self.member, self._opened = self._members.current, now
        self._stream = yield Open(self.member, _METHOD, asked, self._metadata, left)
        if self.closed:
            self._stream.cancel()

    def _take(self, answer: Any) -> None:
        revision = answer.header.revision
        if answer.created:
            self.created = True
            if not self._next:
                # Without a start revision, the watch starts after the member's current revision.
                self._next, self._delivered = revision + 1, revision
        elif answer.events:
            self._pending.extend(map(event, answer.events))
            self._next = answer.events[-1].kv.mod_revision + 1
        elif revision >= self._next:
            # Progress notification: all events up to this revision were sent. Advancing the resume point keeps a later
            # compaction from failing a reconnect.
            self._next, self._delivered = revision + 1, revision

    def _refused(self, answer: Any) -> None:
        """Raises the error for a watch that the member has cancelled, based on the reason in the response."""
        reason = answer.cancel_reason
        if answer.compact_revision or COMPACTED in reason:
            text = f"etcdserver: mvcc: {COMPACTED}"
            raise Compacted(f"{text} (oldest: {answer.compact_revision})", answer.compact_revision)
        raise Failure("PERMISSION_DENIED" if "permission denied" in reason else "", reason or "the watch was cancelled")

    def _broken(self, failure: Failure, give_up: float | None) -> Flow[None]:
        """Handles a failed stream: backs off before the next connection, or raises if the watch must not reconnect."""
        self._members.observe(_METHOD, self._opened, failure.code or "CANCELLED")
        if self._members.closed:
            raise Error("the client is closed", "CANCELLED")
        now = time.monotonic()
        if self._deadline is not None and now >= self._deadline:
            raise DeadlineExceeded("the time of the watch is over", "DEADLINE_EXCEEDED")
        self._failures += 1
        login = self._members.log_in_again(failure.text, self._metadata)
        again = login or failure.code in _CONNECTS_AGAIN or failure.text == _BUSY
        if not again or (give_up is not None and now >= give_up):
            raise error_of(failure)
        if not login:
            self._members.leave(self.member)
        yield Pause(pause_after(self._failures, self._members.count))
