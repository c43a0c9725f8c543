"""A local copy of the keys under a prefix, which a watch keeps current.

Invariant: the copy equals the prefix at one revision of one cluster. A watch response holds whole revisions, and it is
applied under the readers' lock. A listing has several pages, and the cluster may be restored between two of them. It is
therefore published only after the watch has found the cluster ID that was read before the first page.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import AbstractContextManager

from raftkv_client import keys, requests
from raftkv_client.deadlines import UNLIMITED, TotalTimeout
from raftkv_client.errors import Error
from raftkv_client.members import Members, backoff_seconds
from raftkv_client.outages import OutageLog
from raftkv_client.steps import Flow, Pause
from raftkv_client.values import Data, Event, KeyValue, Snapshot, as_bytes, prefix_end
from raftkv_client.watching import ResumableWatch


class CacheKeeper:
    """Lists a prefix, watches it, and lists it again if the watch cannot resume. A reopened cache gets a new keeper."""

    def __init__(self, members: Members, prefix: bytes, lock: AbstractContextManager[object]) -> None:
        self._members = members
        self._prefix = prefix
        self._lock = lock
        self._kvs: dict[bytes, KeyValue] = {}
        self._revision = 0
        self._snapshot: Snapshot | None = None
        """Created on demand, so that an event does not cost a copy of all keys."""
        self._watch: ResumableWatch | None = None
        self._is_listed = False
        """Whether the copy is based on the listing at which `_watch` started."""
        self._in_use = False
        self.closed = False

    def successor(self) -> CacheKeeper:
        """Returns the keeper for the next use of the same public object. Raises RuntimeError if it is still in use."""
        if self._in_use and not self.closed:
            raise RuntimeError("the cache is already open: close it first, or create another one")
        keeper = CacheKeeper(self._members, self._prefix, self._lock)
        keeper._in_use = True
        return keeper

    @property
    def connected(self) -> bool:
        return self._watch is not None and self._watch.connected and self._is_listed

    def get(self, key: Data) -> KeyValue | None:
        if not (name := as_bytes(key)).startswith(self._prefix):  # None would claim that the key does not exist.
            raise ValueError(f"the key {name!r} is outside the cached prefix {self._prefix!r}: pass the whole key")
        with self._lock:
            self._check_loaded()
            return self._kvs.get(name)

    def snapshot(self) -> Snapshot:
        with self._lock:
            self._check_loaded()
            if self._snapshot is None:
                self._snapshot = Snapshot(self._kvs, self._revision)
            return self._snapshot

    def _check_loaded(self) -> None:
        if not self._revision:
            raise RuntimeError("the cache is not open: enter it as a context manager, or call its open() method first")

    def close(self) -> None:
        """Stops the updates, from any thread."""
        self.closed = True
        if self._watch is not None:
            self._watch.close()

    def load(self, total: TotalTimeout = UNLIMITED) -> Flow[None]:
        """Lists the prefix, starts a watch after the listing's revision, and replaces the copy."""
        members, first, end = self._members, self._prefix or b"\0", prefix_end(self._prefix)
        header = yield from members.send(requests.header(first), total=total)
        listed = yield from keys.get_range(members, keys.Span(first, end, 0, 0, False, False), None, total)
        watch = self._watch = ResumableWatch.after(members, first, end, listed.revision, cluster_id=header.cluster_id)
        if self.closed:  # Another thread may have called `close` before the watch existed.
            watch.close()
        yield from watch.open()
        if not watch.closed:
            kvs = {kv.key: kv for kv in listed}
            with self._lock:
                self._kvs, self._revision, self._snapshot = kvs, listed.revision, None
            self._is_listed = True

    def keep(self) -> Flow[None]:
        """Updates the copy until the cache or the client is closed. No caller waits, so every error is retried."""
        outage, failures = OutageLog(f"the cache of {self._prefix!r}"), 0
        try:
            while not self.closed:
                assert self._watch is not None
                try:
                    if self._is_listed:
                        outage.recovered()
                        self._apply((yield from self._watch.next_revisions()))
                        failures = 0
                    else:
                        yield from self.load()
                except Error as error:
                    if self.closed or self._members.closed:
                        return
                    self._is_listed = False
                    self._watch.close()
                    outage.failed(str(error))
                    failures += 1
                    yield Pause(backoff_seconds(failures, 1))
        finally:
            self.close()

    def _apply(self, events: Sequence[Event]) -> None:
        with self._lock:
            for event in events:
                if event.type == "PUT":
                    self._kvs[event.kv.key] = event.kv
                else:
                    self._kvs.pop(event.kv.key, None)
                self._revision, self._snapshot = event.kv.mod_revision, None
