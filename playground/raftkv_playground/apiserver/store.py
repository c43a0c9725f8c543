"""The object store: a revision counter, the current objects, a bounded event log, and watchers.

Theory of operation
-------------------
All objects are held in memory, keyed by resource, namespace and name. A stored object is never modified in place, so
readers do not need to copy it. Every write gets the next revision, is appended to the log, and is immediately queued
for each watcher of its resource.

Each watcher has its own bounded queue. A watcher that falls behind is closed and its client lists again, as with a real
API server. A watch can start at any revision that the log still covers. An older revision raises ``Gone``. Nothing is
persisted, so a restart creates a new cluster.

The store is independent of kinds. The handlers and strategies implement validation, defaulting and deletion rules.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field

from raftkv_playground.apiserver.errors import Object

ResourceKey = tuple[str, str]
"""Identifies a resource as (group, plural)."""
ObjectKey = tuple[str, str]
"""Identifies an object as (namespace, name). The namespace is empty for cluster-scoped objects."""

LOG_LIMIT_EVENTS = 20_000
"""Maximum number of events retained for watches that start at a past revision. The oldest are dropped first."""
WATCHER_QUEUE_LIMIT_EVENTS = 1_000
"""Maximum number of events queued for one watcher. A watcher that exceeds it is closed."""
FIRST_REVISION = 100
"""Initial revision. Low revisions that clients invent are therefore already compacted, as on a real cluster."""


class Gone(Exception):
    """Raised when the requested revision is older than the event log."""

    def __init__(self, wanted: int, oldest: int) -> None:
        super().__init__(f"too old resource version: {wanted} ({oldest})")


@dataclass(frozen=True, slots=True)
class Change:
    """A write to the store. ``kind`` is ADDED, MODIFIED or DELETED. ``before`` is the previous object, if any."""

    revision: int
    kind: str
    resource: ResourceKey
    object: Object
    before: Object | None


@dataclass(slots=True, eq=False)
class Watcher:
    """A subscription to the changes of one resource.

    ``queue`` yields changes, followed by None when the store closes the watcher. ``overrun`` is True if it was closed
    because its queue was full.
    """

    resource: ResourceKey
    queue: asyncio.Queue[Change | None] = field(default_factory=asyncio.Queue)
    overrun: bool = False

    def offer(self, change: Change) -> bool:
        if self.queue.qsize() >= WATCHER_QUEUE_LIMIT_EVENTS:
            self.overrun = True
            self.queue.put_nowait(None)
            return False
        self.queue.put_nowait(change)
        return True


class Store:
    """Holds all state of the API server except the registry of kinds."""

    def __init__(self, log_limit: int = LOG_LIMIT_EVENTS) -> None:
        self.revision = FIRST_REVISION
        self._objects: dict[ResourceKey, dict[ObjectKey, Object]] = {}
        self._log: deque[Change] = deque()
        self._log_limit = log_limit
        self._compacted = FIRST_REVISION
        """Oldest revision at which a watch can start."""
        self._first_revisions: dict[ResourceKey, int] = {}
        self._watchers: dict[ResourceKey, set[Watcher]] = {}
        self._listeners: list[Callable[[Change], None]] = []

    def listen(self, listener: Callable[[Change], None]) -> None:
        """Registers a listener that is called synchronously for every change.

        Listeners are for state inside the server, such as the registry of kinds. Controllers use watches instead.
        """
        self._listeners.append(listener)

    def register_resource(self, resource: ResourceKey) -> None:
        """Records that a resource is served from the current revision on. Watches of it cannot start earlier."""
        self._first_revisions[resource] = self.revision

    def get(self, resource: ResourceKey, namespace: str, name: str) -> Object | None:
        return self._objects.get(resource, {}).get((namespace, name))

    def scan(self, resource: ResourceKey, namespace: str | None = None) -> list[Object]:
        """Returns the objects of a resource in key order, from one namespace or (if None) from all namespaces."""
        items = self._objects.get(resource, {})
        keys = sorted(k for k in items if namespace is None or k[0] == namespace)
        return [items[k] for k in keys]

    def all(self) -> Iterator[tuple[ResourceKey, Object]]:
        for resource, items in list(self._objects.items()):
            for item in list(items.values()):
                yield resource, item

    def put(self, resource: ResourceKey, item: Object) -> Object:
        """Stores ``item``, which must be an unshared object, at the next revision and sets its resourceVersion."""
        metadata = item["metadata"]
        key = (metadata.get("namespace") or "", metadata["name"])
        before = self._objects.setdefault(resource, {}).get(key)
        self.revision += 1
        metadata["resourceVersion"] = str(self.revision)
        self._objects[resource][key] = item
        self._emit(Change(self.revision, "MODIFIED" if before else "ADDED", resource, item, before))
        return item

    def remove(self, resource: ResourceKey, item: Object) -> Object:
        """Removes an object. ``item`` is an unshared copy of its final state and gets the deletion's revision."""
        metadata = item["metadata"]
        key = (metadata.get("namespace") or "", metadata["name"])
        before = self._objects[resource].pop(key)
        self.revision += 1
        metadata["resourceVersion"] = str(self.revision)
        self._emit(Change(self.revision, "DELETED", resource, item, before))
        return item

    def _emit(self, change: Change) -> None:
        self._log.append(change)
        while len(self._log) > self._log_limit:
            self._compacted = self._log.popleft().revision
        watchers = self._watchers.get(change.resource, set())
        for watcher in list(watchers):
            if not watcher.offer(change):
                watchers.discard(watcher)
        for listener in self._listeners:
            listener(change)

    def oldest(self, resource: ResourceKey) -> int:
        """Returns the oldest revision at which a watch of the resource can start."""
        return max(self._compacted, self._first_revisions.get(resource, 0))

    def watch(self, resource: ResourceKey, since: int | None) -> Watcher:
        """Creates a watcher. If ``since`` is given, the changes after that revision are replayed first.

        Raises ``Gone`` if ``since`` is older than the retained history.
        """
        watcher = Watcher(resource)
        if since is not None:
            if since < self.oldest(resource):
                raise Gone(since, self.oldest(resource))
            for change in self._log:
                if change.revision > since and change.resource == resource:
                    watcher.queue.put_nowait(change)
        self._watchers.setdefault(resource, set()).add(watcher)
        return watcher

    def unwatch(self, watcher: Watcher) -> None:
        self._watchers.get(watcher.resource, set()).discard(watcher)

    def close_watchers(self, resource: ResourceKey | None = None) -> None:
        """Closes the watchers of a resource that is no longer served, or (if None) all watchers at shutdown."""
        for key, watchers in self._watchers.items():
            if resource is None or key == resource:
                for watcher in watchers:
                    watcher.queue.put_nowait(None)
                watchers.clear()
