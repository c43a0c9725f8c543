"""The kopf integration. kopf runs the watches, wakes the reconcile loops and manages the finalizer.

All reconciliation happens in ``loop``. The ``on.event`` handlers update the cache and mark the cluster dirty. They
never write to any object. One daemon per custom resource runs the reconcile passes and sleeps until the cluster is
dirty or a resync is due. During deletion, ``on.delete`` runs the same passes, because kopf starts no daemon for an
object that is being deleted. kopf retries that handler until the teardown is complete.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import random
import time
from collections.abc import AsyncIterator, Callable
from typing import Any, Final, cast

import aiohttp
import kopf

from raftkv_operator import metrics
from raftkv_operator.api import constants
from raftkv_operator.clients.api_connection import ApiConnection
from raftkv_operator.decide.decisions import Rest
from raftkv_operator.internal_errors import contained
from raftkv_operator.loop import RESYNC_SECONDS, ClusterLoop
from raftkv_operator.observe.cache import CHILDREN, Cache, Key
from raftkv_operator.observe.interfaces import CLUSTERS, Kube, Resource
from raftkv_operator.observer import MembersFactory

log = logging.getLogger(__name__)

DELETION_RETRY_SECONDS: Final = 1.0
STILL_DELETING: Final = "the cluster is still being deleted"
LAG_PERIOD_SECONDS: Final = 1.0
LOOP_LAG_LIMIT_SECONDS: Final = 30.0
"""The liveness probe fails if the event loop lags by more than this."""


class Clusters:
    """The reconcile loops of all managed clusters, with a dirty flag for each."""

    def __init__(self, kube: Kube, members_for: MembersFactory) -> None:
        self.cache = Cache(self.mark_dirty)
        self._kube = kube
        self._members_for = members_for
        self._loops: dict[Key, ClusterLoop] = {}
        self._dirty: dict[Key, asyncio.Event] = {}
        self._locks: dict[Key, asyncio.Lock] = {}
        # Computed at scrape time. Recounting on every change would cost time quadratic in the number of clusters.
        metrics.DIRTY.set_function(lambda: sum(event.is_set() for event in list(self._dirty.values())))

    def mark_dirty(self, key: Key) -> None:
        """Wakes the cluster's daemon, if there is one."""
        event = self._dirty.get(key)
        if event is not None:
            event.set()
        self._forget_if_gone(key)

    def _forget_if_gone(self, key: Key) -> None:
        """Forgets a cluster whose teardown never finished, because a user removed its finalizer."""
        if key in self._locks and self.cache.cluster(key) is None and not self._locks[key].locked():
            self._forget(key)

    def _forget(self, key: Key) -> None:
        self._loops.pop(key, None)
        self._dirty.pop(key, None)
        self._locks.pop(key, None)
        metrics.remove_cluster(*key)

    async def run(self, key: Key, stopped: Any) -> None:
        """Runs one cluster's reconcile passes, as its kopf daemon, until the cluster is deleted or the operator
        stops."""
        # A random initial delay spreads out the first passes when many clusters are found at startup.
        pause = random.uniform(0.0, 0.2)
        while not stopped:
            dirty = self._dirty.setdefault(key, asyncio.Event())
            await _sleep(stopped, dirty, pause)
            if stopped:
                return
            dirty.clear()
            result = await self._step(key)
            if result.gone:
                return
            pause = result.pause_seconds
            if pause >= RESYNC_SECONDS:
                pause *= random.uniform(0.9, 1.1)

    async def delete(self, key: Key) -> bool:
        """Runs teardown passes for a deleted cluster for up to five seconds. Returns True if the teardown is
        complete."""
        deadline = time.monotonic() + 5.0
        while time.monotonic() < deadline:
            result = await self._step(key)
            if result.gone or isinstance(result.decision, Rest):
                self._forget(key)
                return True
            await asyncio.sleep(min(result.pause_seconds, 1.0))
        return False

    async def _step(self, key: Key) -> Any:
        was_cached = self.cache.cluster(key) is not None
        # The lock is needed because the cluster's daemon may still be in its last pass when deletion begins.
        async with self._locks.setdefault(key, asyncio.Lock()):
            loop = self._loops.get(key)
            if loop is None:
                loop = self._loops[key] = ClusterLoop(key, self._kube, self._members_for, self.cache)
            result = await loop.step()
        if was_cached or result.gone:
            self._forget_if_gone(key)
        return result


async def _sleep(stopped: Any, dirty: asyncio.Event, seconds: float) -> None:
    """Sleeps until the cluster is marked dirty, the daemon is stopped, or `seconds` have passed."""
    if seconds <= 0 or stopped:
        return
    waits = [asyncio.ensure_future(dirty.wait()), asyncio.ensure_future(stopped.wait())]
    try:
        await asyncio.wait(waits, timeout=seconds, return_when=asyncio.FIRST_COMPLETED)
    finally:
        for wait in waits:
            wait.cancel()
        await asyncio.gather(*waits, return_exceptions=True)


class Health:
    """The state behind the health probes: whether the event loop is responsive and the watches are up to date."""

    def __init__(self) -> None:
        self.waiting = ""
        """A description of the prerequisite that the operator is waiting for, if any. Waiting does not fail
        liveness."""
        self.standby = ""
        """A message naming the operator that holds the Lease while this one is on standby. A standby counts as
        ready."""
        self.stalled = ""
        """A description of the change that a stalled watch has failed to deliver, if any."""
        self.unwatched = ""
        """A description of the namespaces that cannot be watched while others are. The operator counts as ready."""
        self.lag_seconds = 0.0
        self._measured = time.monotonic()

    async def run(self) -> None:
        """Measures the event loop's lag continuously, as the delay with which a timer fires."""
        while True:
            before = time.monotonic()
            await asyncio.sleep(LAG_PERIOD_SECONDS)
            self._measured = time.monotonic()
            self.lag_seconds = max(0.0, self._measured - before - LAG_PERIOD_SECONDS)
            metrics.LOOP_LAG.set(self.lag_seconds)

    def problem(self) -> str:
        """Returns the reason why the liveness probe should fail, or an empty string if the operator is healthy."""
        unmeasured = time.monotonic() - self._measured
        if max(self.lag_seconds, unmeasured) > LOOP_LAG_LIMIT_SECONDS:
            return f"the event loop is lagging by {max(self.lag_seconds, unmeasured):.0f} s"
        return "" if self.waiting else self.stalled

    def message(self) -> str:
        """Returns a one-line description of the operator's state, for the body of probe responses."""
        waiting = f"waiting: {self.waiting}" if self.waiting else ""
        return self.problem() or waiting or self.standby or self.unwatched or "ok"


def register(registry: kopf.OperatorRegistry, clusters: Clusters, configure: Callable[[Any], None]) -> None:
    """Registers all handlers in `registry`. Separate registries let tests run several operators in one process."""

    @kopf.on.startup(registry=registry)
    async def startup(settings: kopf.OperatorSettings, **_: Any) -> None:
        configure(settings)

    @kopf.daemon(
        constants.GROUP,
        constants.VERSION,
        constants.PLURAL,
        registry=registry,
        id="reconcile",
        cancellation_backoff=2.0,
        cancellation_timeout=10.0,
    )
    async def reconcile(namespace: str | None, name: str | None, stopped: Any, **_: Any) -> None:
        await clusters.run((namespace or "", name or ""), stopped)

    @kopf.on.delete(constants.GROUP, constants.VERSION, constants.PLURAL, registry=registry, id="delete")
    async def delete(namespace: str | None, name: str | None, **_: Any) -> None:
        if not await clusters.delete((namespace or "", name or "")):
            raise kopf.TemporaryError(STILL_DELETING, delay=DELETION_RETRY_SECONDS)

    for resource in (CLUSTERS, *CHILDREN):
        _watch(registry, clusters, resource)


class _BorrowedSession:
    """An aiohttp session that kopf cannot close.

    When one watch fails, kopf closes its session before it cancels the other watches. A watch that finds the session
    closed waits for a new login, may swallow its cancellation there, and then keeps kopf from ever returning.
    """

    def __init__(self, session: aiohttp.ClientSession) -> None:
        self._session = session

    def __getattr__(self, name: str) -> Any:
        return getattr(self._session, name)

    async def close(self) -> None:
        """Does nothing. ``logged_in`` closes the session."""


@contextlib.asynccontextmanager
async def logged_in(registry: kopf.OperatorRegistry, connection: ApiConnection) -> AsyncIterator[None]:
    """Makes a kopf that runs in this context use the TLS settings and credentials of the operator's own client."""
    session = connection.session(max_connections=0)

    @kopf.on.login(registry=registry)
    async def login(**_: Any) -> kopf.AiohttpSession | None:
        # kopf logs in again without a pause after each 401. With no session it exits, and ``watches`` waits instead.
        if connection.rejected:
            return None
        borrowed = cast(aiohttp.ClientSession, _BorrowedSession(session))
        return kopf.AiohttpSession(server=connection.server, aiohttp_session=borrowed)

    async with session:
        yield


def _watch(registry: kopf.OperatorRegistry, clusters: Clusters, resource: Resource) -> None:
    @kopf.on.event(resource.group, resource.version, resource.plural, registry=registry, id=f"see-{resource.plural}")
    async def observed(event: Any, **_: Any) -> None:
        metrics.WATCH_LAST_EVENT.labels(resource.plural).set_to_current_time()
        # One malformed object must not stop the cache from being updated.
        with contained("watch-event"):
            clusters.cache.feed(resource, dict(event["object"]), event["type"] == "DELETED")


def drop_deletion_retries(record: logging.LogRecord) -> bool:
    """A log filter that drops kopf's errors about a deletion in progress, because those retries are expected."""
    return STILL_DELETING not in record.getMessage()


def is_api_error(error: BaseException | None) -> bool:
    """Returns True if kopf or aiohttp raised the error, which indicates an API or network failure and not a bug."""
    return type(error).__module__.startswith(("kopf.", "aiohttp."))


def drop_watch_tracebacks(record: logging.LogRecord) -> bool:
    """A log filter that drops kopf's tracebacks for failed watches, because ``watches`` logs the cause in one line."""
    return not record.exc_info or not is_api_error(record.exc_info[1])


def configure(settings: kopf.OperatorSettings) -> None:
    """Configures kopf. Everything that kopf would write or post by itself is disabled or uses the operator's prefix."""
    settings.persistence.finalizer = constants.FINALIZER
    settings.persistence.progress_storage = kopf.AnnotationsProgressStorage(prefix=constants.GROUP, v1=False)
    settings.persistence.diffbase_storage = kopf.AnnotationsDiffBaseStorage(prefix=constants.GROUP, v1=False)
    settings.posting.enabled = False
    settings.posting.level = logging.WARNING
    settings.posting.loggers = False
    settings.watching.server_timeout = 300
    settings.watching.chunk_size = 500
    settings.networking.request_timeout = 30
    settings.execution.default_backoff = 5
    settings.queueing.worker_limit = None
    settings.scanning.disabled = True
    settings.peering.standalone = True
    settings.background.cancellation_polling = 1
    settings.background.instant_exit_timeout = 1
    # The process keeps running after its watches stop (``watches``). By default, kopf would kill it ten minutes later.
    settings.process.ultimate_exiting_timeout = None
    selector = f"{constants.LABEL_MANAGED_BY}={constants.MANAGED_BY}"
    for resource in CHILDREN:
        settings.watching.label_selectors[resource.plural] = selector
