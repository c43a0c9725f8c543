"""Faults that well-meaning clients cause: idle connections, stalled senders and watchers, and large values.

These faults must not cause another client to lose its connection, or a watcher to miss an event. The watch faults
therefore finish by checking that the paused or catching-up watchers received every event.
"""

from __future__ import annotations

import random
import socket
import threading
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress

import h2.exceptions
from raftkv_node.pb import rpc_pb2

from tests.faults.chaos.load import LARGE, LONG_CALL_SECONDS, Delete, Op, Put, Range, Record, Session, Txn, Watcher
from tests.faults.chaos.members import DESCRIPTORS, ChaosCluster, ChaosMember, retry_until
from tests.support.engine.raw_http2 import Raw
from tests.support.histories.records import Outcome

VALUE_BYTES = 490_000
VALUES_PER_REQUEST = 3
"""Number of values that fit into one request."""
LARGE_END = b"large0"
MAX_VALUES = 150
"""75 MB in total, which is more than a member buffers for one connection."""
STALLED_CLIENTS = 20
STALLED_PUTS = 10
"""280 MB in total, which exceeds the smaller memory limits."""
STREAM_SECONDS = (60.0, 90.0)
CONNECT_SECONDS = 1.0
STALL_SECONDS = 2.0
RETRY_SECONDS = 0.1
DELIVERY_SECONDS = 180.0
"""Long, because other faults may still be active."""


@contextmanager
def idle_connections(member: ChaosMember) -> Iterator[int]:
    """Opens more connections than the member's file descriptor limit. Yields the number that were established."""
    with ExitStack() as stack:
        made = 0
        for _ in range(DESCRIPTORS * 3 // 2):
            try:
                stack.enter_context(socket.create_connection(("127.0.0.1", member.client_port), CONNECT_SECONDS))
                made += 1
            except OSError:
                break
        yield made


@contextmanager
def stalled_senders(member: ChaosMember) -> Iterator[int]:
    """Stalls clients without a token near the end of large puts. Yields the number of these clients."""
    with ExitStack() as stack:
        stalled = 0
        with suppress(OSError, h2.exceptions.ProtocolError):  # Another fault may stop the member.
            while stalled < STALLED_CLIENTS:
                raw = Raw(member.client_port, member.certificates and member.certificates.client_context())
                stack.enter_context(raw.sock).settimeout(STALL_SECONDS)
                raw.stall_puts(STALLED_PUTS)
                stalled += 1
        yield stalled


class LargeValues:
    """Writes large values, watches them, and deletes them in one revision. Only one such fault runs at a time."""

    def __init__(self, cluster: ChaosCluster, record: Record, watcher: type[Watcher] = Watcher) -> None:
        self._cluster, self._record, self._watcher = cluster, record, watcher
        self.lock = threading.Lock()

    def watch_from_first_revision(self, seed: str, enough: threading.Event) -> str:
        """Writes values, watches them from the first revision through their deletion, and returns a summary."""
        rng = random.Random(seed)
        with self._session(seed) as session, self._record.compaction_paused():
            first, count = self._write(session, rng, MAX_VALUES, enough)
            with self._watching(seed, rng.randint(1, 2), first) as watchers:
                self._wait_for_delivery(watchers, self._delete(session, rng))
                return f"{count} values, {len(watchers)} watchers"

    def watch_with_paused_readers(self, seed: str, enough: threading.Event) -> str:
        """Pauses watchers and a reader until their streams fill up, then resumes them. Returns a summary."""
        rng = random.Random(seed)
        with self._session(seed) as session:
            first, _ = self._write(session, rng, 1, enough)
            with self._watching(seed, rng.randint(1, 5), first) as watchers:
                for one in watchers:
                    one.pause()
                _, count = self._write(session, rng, MAX_VALUES, enough)
                session.call(Range(key=LARGE, range_end=LARGE_END), LONG_CALL_SECONDS)
                session.stream(Range(key=LARGE, range_end=LARGE_END), STALL_SECONDS)
                enough.wait()
                for one in watchers:
                    one.resume()
                self._wait_for_delivery(watchers, self._delete(session, rng))
                return f"{count} values, {len(watchers)} watchers"

    @contextmanager
    def _session(self, seed: str) -> Iterator[Session]:
        session = Session(f"large-{seed}", self._record)
        try:
            yield session
        finally:
            session.close()

    def _write(self, session: Session, rng: random.Random, most: int, enough: threading.Event) -> tuple[int, int]:
        """Writes up to `most` values, and returns the first revision and the count.

        Stops early if `enough` is set, but only after one successful write.
        """
        first, count = 0, 0
        while count < most and not (first and enough.is_set()):
            if session.member is None:
                session.connect_to(rng.choice(self._cluster.members))
            puts = [
                Put(key=LARGE + b"%d" % (count + n), value=rng.randbytes(VALUE_BYTES))
                for n in range(VALUES_PER_REQUEST)
            ]
            operation = session.call(Txn(success=[Op(request_put=put) for put in puts]))
            if operation.outcome is Outcome.OK and operation.response is not None:
                first = first or int(operation.response.header.revision)  # type: ignore[attr-defined]
                count += VALUES_PER_REQUEST
            else:
                time.sleep(RETRY_SECONDS)
                session.connect_to(rng.choice(self._cluster.members))
        return first, count

    def _delete(self, session: Session, rng: random.Random) -> int:
        """Deletes all large values in one revision, and returns that revision."""
        revision = 0

        def attempt() -> bool:
            nonlocal revision
            session.connect_to(rng.choice(self._cluster.members))
            operation = session.call(Delete(key=LARGE, range_end=LARGE_END))
            if isinstance(operation.response, rpc_pb2.DeleteRangeResponse):
                revision = operation.response.header.revision
            return revision > 0

        retry_until("deletion of large values", attempt, DELIVERY_SECONDS)
        return revision

    @contextmanager
    def _watching(self, seed: str, count: int, start_revision: int) -> Iterator[list[Watcher]]:
        watchers = [
            self._watcher(
                f"large-watcher-{number}",
                self._record,
                self._cluster,
                f"{seed}/{number}",
                LARGE,
                LARGE_END,
                start_revision,
                STREAM_SECONDS,
            )
            for number in range(count)
        ]
        for one in watchers:
            one.start()
        try:
            yield watchers
        finally:
            for one in watchers:
                one.stop()
            for one in watchers:
                one.join(30)

    @staticmethod
    def _wait_for_delivery(watchers: list[Watcher], revision: int) -> None:
        for one in watchers:
            retry_until(f"{one.name} at revision {revision}", lambda one=one: one.reached >= revision, DELIVERY_SECONDS)  # type: ignore[misc]
            one.mark_delivered(revision)
