"""Brings unsynced watchers up to date by sending slices of history while their streams have capacity.

A watcher is unsynced because it started at a past revision, or because its client did not keep up. No further events
are buffered for it, since they can be read from history. A worker reads one slice for many watchers at once (`start`,
`ResyncJob.run`, `finish`). A watcher that has caught up joins the synced watchers.

A watcher of a single key needs no worker if its few events are in memory (`deliver_cached`).
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterable, Sequence
from itertools import islice
from typing import Final

from raftkv_node.store.errors import StoreDamaged
from raftkv_node.store.mvcc.state import RevisionEvents
from raftkv_node.store.store import Store
from raftkv_node.store.watch.cached_history import MAX_CACHED_EVENTS, cached_events, next_change
from raftkv_node.store.watch.codec import Encoded, ResponsePlan, plan_responses, select
from raftkv_node.store.watch.large_revision_sender import LargeRevisionSender
from raftkv_node.store.watch.resync_job import JOB_RECORDS, Matcher, ResyncJob, SizeLimits, WatchSpec
from raftkv_node.store.watch.watchers import Output, SyncedWatchers, Watcher

RESYNC_WATCHERS: Final = 512
"""Maximum number of watchers served by one resync job."""
RESYNC_CANDIDATES: Final = 2048
CACHED_EVENTS_PER_TURN: Final = 1024
"""Limit on the work of one `deliver_cached`. Each watcher counts as one more event."""
CACHED_WATCHER_BYTES: Final = 32 << 10
"""Maximum size of the past events that the event loop collects for a watcher."""
RETAINED_EVENTS: Final = 20_000
RETAINED_BYTES: Final = 8 << 20
"""Limits on the events that are retained while a slice is read. They bridge the gap between the end of the slice and
the current revision."""


class CatchUp:
    """Tracks the unsynced watchers of one `WatchHub` and schedules their resync jobs."""

    def __init__(
        self,
        store: Store,
        shared: Output,
        synced: SyncedWatchers,
        sizes: SizeLimits,
        compacted: Callable[[Watcher, int], None],
    ) -> None:
        """`compacted` is called with each watcher whose next revision was compacted, and the compact revision."""
        self.unsynced: dict[Watcher, None] = {}
        """All unsynced watchers, as an ordered set."""
        self.large_revisions = LargeRevisionSender(store, shared)
        self._store = store
        self._shared = shared
        self._synced = synced
        self._sizes = sizes
        self._compacted = compacted
        self._job: ResyncJob | None = None
        self._in_job: list[Watcher] = []
        self._unexamined: dict[Watcher, None] = {}
        """The unsynced watchers of single keys that `deliver_cached` will examine. None of them is in a running job."""
        self._last_query: object = None
        """The request and store state of the last delivery from memory. An equal watcher reuses its encoded events."""
        self._last_events: Encoded = []
        self._last_plans: dict[int, ResponsePlan] = {}
        self._serving: list[Watcher] | None = None
        """The watchers that an exception in the current step would affect, or None if they are unknown."""
        self._suspects: set[Watcher] = set()
        """The watchers whose shared job has failed. Each gets its own job next, which finds those that must end."""
        self._far_next = False
        self._far_jobs = 0
        self._turn_of_client: dict[str | int, int] = {}
        """For each client with watchers that are far behind, the value of `_far_jobs` at its last turn."""
        self._retained: list[RevisionEvents] | None = None
        self._retained_events = 0
        self._retained_bytes = 0

    def add(self, watcher: Watcher) -> None:
        """Registers a watcher as unsynced. It needs all events from its `next_revision` on."""
        self.unsynced[watcher] = None
        self._shared.ready[watcher] = None
        if watcher.end == watcher.key + b"\0":
            self._unexamined[watcher] = None

    def remove(self, watcher: Watcher) -> None:
        """Removes a watcher that was cancelled or has caught up."""
        self.unsynced.pop(watcher, None)
        self._suspects.discard(watcher)
        self._unexamined.pop(watcher, None)
        self._shared.ready.pop(watcher, None)
        watcher.stream.waiting.pop(watcher, None)

    def invalidate(self) -> None:
        """Invalidates the running job, because the store's state was replaced."""
        self._last_query = None
        if self._job is not None:
            self._job.stale = True
        self._job, self._in_job, self._retained = None, [], None

    def take_failed(self) -> list[Watcher] | None:
        """Returns the watchers that must end because a step has raised an exception, or None if they are unknown."""
        failed, self._serving, self._last_query = self._serving, None, None
        return failed

    def retain(self, events: Sequence[RevisionEvents]) -> None:
        """Retains events that are applied while a job is running. Discards them all if the limits are exceeded."""
        if self._retained is None:
            return
        self._retained += events
        for _, changes in events:
            self._retained_events += len(changes)
            if self._retained_events > RETAINED_EVENTS:
                break
            self._retained_bytes += sum([len(event.record) + len(event.prev or b"") for event in changes])
        if self._retained_events > RETAINED_EVENTS or self._retained_bytes > RETAINED_BYTES:
            self._retained = None

    def discard_retained(self) -> None:
        """Discards the retained events, because they would have a gap."""
        self._retained = None

    def deliver_cached(self) -> bool:
        """Brings watchers of single keys up to date from memory, if possible. Returns whether it did so for any."""
        mvcc, budget, unsynced = self._store.mvcc, CACHED_EVENTS_PER_TURN, len(self.unsynced)
        limit_bytes = min(CACHED_WATCHER_BYTES, self._sizes.large_revision_bytes)
        while self._unexamined and budget > 0 and self._shared.budget_bytes >= limit_bytes:
            watcher = self._unexamined.popitem()[0]
            self._serving = [watcher]
            budget -= 1
            if watcher.next_revision <= mvcc.compact_revision or not watcher.stream.has_capacity:
                continue
            query = watcher.key, watcher.next_revision, watcher.variant, self._store.header(), mvcc.drops_total
            if query != self._last_query:
                events = cached_events(mvcc, watcher.key, watcher.next_revision, watcher.variant.prev, limit_bytes)
                budget -= MAX_CACHED_EVENTS if events is None else len(events)
                if events is None:  # A job need not scan the revisions before the watcher's first event.
                    first = next_change(mvcc, watcher.key, watcher.next_revision)
                    # A compaction at `first` removes the previous value, and must still cancel a watcher that needs it.
                    watcher.next_revision = max(watcher.next_revision, first - 1) if watcher.variant.prev else first
                    continue
                self._last_query, self._last_events, self._last_plans = query, select(events, watcher.variant, {}), {}
            self._deliver([watcher], {watcher: self._last_events}, mvcc.revision, self._last_plans)
        self._serving = None
        return len(self.unsynced) < unsynced

    def start(self, short: bool = False) -> ResyncJob | None:
        """Returns the next resync job for a worker.

        Returns None if a job is already running, or if no unsynced watcher has a stream with capacity.
        """
        if self._job is not None or not self._shared.ready:
            return None
        revision = self._store.revision
        chosen = self._choose(revision)
        if not chosen:
            return None
        if suspects := [watcher for watcher in chosen if watcher in self._suspects]:
            chosen = suspects[:1]
            self._suspects.remove(chosen[0])
        self._in_job = self._serving = chosen
        for watcher in chosen:
            self._unexamined.pop(watcher, None)
        self._job = ResyncJob(self._store, _specs(chosen), revision, self._sizes, short)
        self._retained, self._retained_events, self._retained_bytes = [], 0, 0
        self._serving = None
        return self._job

    def _choose(self, revision: int) -> list[Watcher]:
        """Selects the watchers for the next job, and handles those that are compacted or already caught up.

        A job starts at the revision of the watcher that is furthest behind. Jobs alternate between watchers that are
        far behind and those that are nearly up to date, so that the latter do not wait for the former.
        """
        compacted = self._store.compact_revision
        ready = self._shared.ready
        near: list[Watcher] = []
        far: list[Watcher] = []
        for watcher in list(islice(ready, RESYNC_CANDIDATES)):
            if not watcher.stream.has_capacity:
                del ready[watcher]
                watcher.stream.waiting[watcher] = None
            elif watcher.next_revision < compacted:
                self._compacted(watcher, compacted)
            elif watcher.next_revision > revision:
                self._caught_up(watcher)
            else:
                (near if watcher.next_revision > revision - JOB_RECORDS else far).append(watcher)
                if len(near) + len(far) >= RESYNC_WATCHERS:
                    break
        if near and far:
            self._far_next = not self._far_next
            return self._take_turns(far) if self._far_next else near
        return near or self._take_turns(far)

    def _take_turns(self, far: list[Watcher]) -> list[Watcher]:
        """Lets every second job start at the oldest watcher of the client that has waited longest for a turn.

        A client that keeps replaying the oldest history would otherwise starve all watchers that are ahead of it. The
        other jobs start at the oldest watcher of all, so that watchers converge and share their reads.
        """
        self._far_jobs += 1
        turns = {watcher.stream.client: self._turn_of_client.get(watcher.stream.client, 0) for watcher in far}
        self._turn_of_client = turns
        if len(turns) < 2 or self._far_jobs % 2:
            return far
        client = min(turns, key=lambda candidate: turns[candidate])
        turns[client] = self._far_jobs
        first = min([watcher.next_revision for watcher in far if watcher.stream.client == client])
        return [watcher for watcher in far if watcher.next_revision >= first]

    def finish(self, job: ResyncJob) -> None:
        """Delivers a job's events and moves watchers that have caught up to the synced set. Runs on the apply thread.

        Raises the exception on which the job has failed, unless the cause is damage.
        """
        if job.stale:
            job.close()
            return
        if job is not self._job:
            raise ValueError("this resync job is not the one that is running")
        waiting, retained = self._in_job, self._retained
        self._job, self._in_job, self._retained = None, [], None
        job.close()
        if isinstance(job.failed, StoreDamaged):
            return  # The watchers stay unsynced, and the caller closes their streams.
        if job.failed is not None:
            if len(waiting) > 1:
                self._suspects.update([watcher for watcher in waiting if watcher in self.unsynced])
            self._serving = waiting if len(waiting) == 1 else []
            raise job.failed
        # Some watchers may have been cancelled meanwhile. Nothing else changes an unsynced watcher during a job.
        waiting = [watcher for watcher in waiting if watcher in self.unsynced]
        self._deliver([watcher for watcher in waiting if watcher not in job.large], job.found, job.through, {})
        for watcher in waiting:
            if watcher in job.large:
                self.large_revisions.add(watcher, job.large[watcher])
            elif watcher in self.unsynced and watcher.end == watcher.key + b"\0":
                self._unexamined[watcher] = None
        if retained is None or job.through < job.target:
            return
        bridged = [watcher for watcher in waiting if watcher in self.unsynced and watcher.next_revision > job.through]
        self._serving = []  # After an exception, the next job reads these events from the history.
        matcher = Matcher(_specs(bridged))
        for revision, events in retained:
            for event in events:
                matcher.add(revision, event, matcher.intervals(event.key))
        if retained:
            self._deliver(bridged, matcher.found(), retained[-1][0], {})
        self._serving = None

    def _deliver(
        self, watchers: Iterable[Watcher], found: dict[Hashable, Encoded], through: int, plans: dict[int, ResponsePlan]
    ) -> None:
        """Sends each watcher its events up to revision `through`, or requeues it if there is no capacity.

        The first delivery ignores the hub's shared output budget, so that catching up always makes progress.
        `plans` holds the responses that are already built, by the identity of their events.
        """
        shared = self._shared
        delivered = False
        for watcher in watchers:
            self._serving = [watcher]
            selected = found.get(watcher)
            if selected:
                if watcher.stream.full:
                    self._requeue(watcher)
                    continue
                plan = plans.get(id(selected))
                if plan is None:
                    fragment, limit = watcher.variant.fragment, self._sizes.response_bytes
                    plan = plan_responses(self._store.header, selected, through, fragment=fragment, limit=limit)
                    plans[id(selected)] = plan
                if shared.budget_bytes < plan.events_bytes and not shared.congested:
                    shared.flush()
                if delivered and shared.budget_bytes < plan.events_bytes:
                    self._requeue(watcher)
                    continue
                delivered = True
                watcher.stream.send(plan.responses(watcher.head))
                watcher.quiet = False
                shared.budget_bytes -= plan.events_bytes
                shared.events_total += plan.events
            watcher.next_revision = max(watcher.next_revision, through + 1)
            if watcher.next_revision > self._store.revision:
                self._caught_up(watcher)
            else:
                self._requeue(watcher)
        self._serving = None

    def _caught_up(self, watcher: Watcher) -> None:
        self.remove(watcher)
        self._synced.join(watcher)

    def _requeue(self, watcher: Watcher) -> None:
        ready = self._shared.ready
        ready.pop(watcher, None)
        ready[watcher] = None


def _specs(watchers: Iterable[Watcher]) -> list[WatchSpec]:
    return [WatchSpec(w, w.key, w.end, w.next_revision, w.variant) for w in watchers]
