"""When the operator watches: as long as the API server serves the custom resource, and again when it does so anew.

kopf looks once, at its start, which kinds there are. One that is not listed yet, or that is listed without "patch"
because its definition is being deleted, it would never look at. So it is started only when all is there. It ends when a
watch ends for good; then all is waited for again.

A definition that is being deleted goes only after its objects, and those only after the operator has taken their
clusters away. That is done here, too, without a watch.
"""

from __future__ import annotations

import asyncio
import logging
import signal
import threading
import time
from collections.abc import Coroutine, Mapping, Sequence
from typing import Any, Final

import kopf

from raftkv_operator import wiring
from raftkv_operator.act.kube import KubeClient
from raftkv_operator.api import constants
from raftkv_operator.backups.wiring import Backups
from raftkv_operator.loop import MembersFactory
from raftkv_operator.observe.cache import CHILDREN, Key
from raftkv_operator.observe.seams import CLUSTERS, KubeError

log = logging.getLogger(__name__)

RETRY_SECONDS: Final = 2.0
"""While something is waited for, it is looked for this often."""
COMPARE_SECONDS: Final = 60.0
"""So often what there is is compared with what the watch has shown."""
MAX_SHORT_LIVES: Final = 5
"""Watches that end within ``COMPARE_SECONDS`` so often in a row will not do better in this process."""


class WatchesEndedError(Exception):
    """The watches end again and again, although the API server serves all that they need."""


class Serving:
    """One process' work for the clusters of some namespaces, or of all if none is named."""

    def __init__(
        self, kube: KubeClient, members_for: MembersFactory, namespaces: Sequence[str], health: wiring.Health
    ) -> None:
        self._kube = kube
        self._members_for = members_for
        self._namespaces = namespaces
        self._health = health

    async def run(self, stop: asyncio.Event) -> None:
        """Until it is told to stop, by the event or by a signal."""
        short_lives = 0
        while True:
            clusters = wiring.Clusters(self._kube, self._members_for)
            heed_signals(stop)
            if not await unless(stop, self._until_served(clusters)):
                return
            started, ended, backups = time.monotonic(), asyncio.Event(), Backups(self._kube, self._namespaces)
            await backups.look()
            work = (self._compare(clusters, ended), pass_on(stop, ended), backups.run(ended))
            helpers = [asyncio.create_task(one) for one in work]
            try:
                await self._watch(clusters, backups, ended)
            except Exception as error:
                if not wiring.from_outside(error):
                    raise
                short_lives = short_lives + 1 if time.monotonic() - started < COMPARE_SECONDS else 1
                words = error.args[0] if error.args else type(error).__name__
                log.warning("the watches have ended: %s", words)
                if short_lives >= MAX_SHORT_LIVES:
                    raise WatchesEndedError(f"the watches end again and again: {words}") from error
                await asyncio.sleep(RETRY_SECONDS)
                continue
            finally:
                for helper in helpers:
                    helper.cancel()
            if stop.is_set() or not ended.is_set():
                return  # the latter by a signal, which kopf has heeded

    async def _watch(self, clusters: wiring.Clusters, backups: Backups, ended: asyncio.Event) -> None:
        registry = kopf.OperatorRegistry()
        wiring.register(registry, clusters, wiring.configure)
        backups.register(registry)
        log.info("looking after %s", ", ".join(self._namespaces) if self._namespaces else "all namespaces")
        async with wiring.logged_in(registry, self._kube.connection):
            await kopf.operator(
                registry=registry,
                standalone=True,
                clusterwide=not self._namespaces,
                namespaces=self._namespaces,
                stop_flag=ended,
            )

    async def _compare(self, clusters: wiring.Clusters, ended: asyncio.Event) -> None:
        """Ends a watch that has not shown twice in a row what is there, and tells the liveness probe until one does."""
        before: Mapping[Key, str] = {}
        while True:
            await asyncio.sleep(COMPARE_SECONDS)
            try:
                lists = [await self._kube.versions(CLUSTERS, one) for one in self._namespaces or ("",)]
            except KubeError:
                continue
            there = {key: version for found in lists for key, version in found.items()}
            unseen = {key: version for key, version in there.items() if clusters.cache.version(key) != version}
            silent = sorted(key for key, version in unseen.items() if before.get(key) == version)
            self._health.silent = f"the watch does not show {'/'.join(silent[0])} as it is" if silent else ""
            if silent:
                log.warning("%s: watching anew", self._health.silent)
                ended.set()
            before = unseen

    # --- before the watches ---

    async def _until_served(self, clusters: wiring.Clusters) -> None:
        """Until the API server answers and serves all that is watched; says once what it waits for."""
        while True:
            words = await self._missing(clusters)
            if words and words != self._health.waiting:
                log.warning("waiting: %s", words)
            self._health.waiting = words
            if not words:
                return
            await asyncio.sleep(RETRY_SECONDS)

    async def _missing(self, clusters: wiring.Clusters) -> str:
        """What keeps the watches from beginning, in one sentence; empty if nothing does."""
        try:
            verbs = await self._kube.verbs(CLUSTERS)
            if not verbs:
                return "the custom resource definition is not installed"
            if "patch" not in verbs:
                await self._take_away(clusters)
                return "the custom resource definition is being deleted"
            for resource in (CLUSTERS, *CHILDREN):
                for namespace in self._namespaces or ("",):
                    await self._kube.versions(resource, namespace, limit=1)
        except KubeError as error:
            return str(error)
        return ""

    async def _take_away(self, clusters: wiring.Clusters) -> None:
        """Takes the clusters away that are deleted with their definition."""
        for namespace in self._namespaces or ("",):
            for key in await self._kube.versions(CLUSTERS, namespace):
                if not await self._goes(key) or not await clusters.delete(key):
                    continue
                meta = ((await self._kube.get(CLUSTERS, *key)) or {"metadata": {}})["metadata"]
                rest = [one for one in meta.get("finalizers") or [] if one != constants.FINALIZER]
                if meta:
                    patch = {"metadata": {"resourceVersion": meta["resourceVersion"], "finalizers": rest}}
                    await self._kube.merge(CLUSTERS, *key, patch)

    async def _goes(self, key: Key) -> bool:
        """Whether a cluster is being deleted and waits for the operator."""
        meta = ((await self._kube.get(CLUSTERS, *key)) or {"metadata": {}})["metadata"]
        return "deletionTimestamp" in meta and constants.FINALIZER in (meta.get("finalizers") or [])


def heed_signals(stop: asyncio.Event) -> None:
    """Until kopf does, and after it: its own handlers are of no use any more when it has ended."""
    if threading.current_thread() is threading.main_thread():
        for number in (signal.SIGINT, signal.SIGTERM):
            asyncio.get_running_loop().add_signal_handler(number, stop.set)


async def pass_on(stop: asyncio.Event, ended: asyncio.Event) -> None:
    """Sets the second event when the first is set."""
    await stop.wait()
    ended.set()


async def unless(stop: asyncio.Event, work: Coroutine[Any, Any, None]) -> bool:
    """Does some work unless it is told to stop; whether the work was done."""
    doing, stopping = asyncio.create_task(work), asyncio.create_task(stop.wait())
    await asyncio.wait([doing, stopping], return_when=asyncio.FIRST_COMPLETED)
    done = doing.done()
    for task in (doing, stopping):
        task.cancel()
    await asyncio.gather(stopping, return_exceptions=True)
    await asyncio.gather(doing, return_exceptions=not done)
    return done
