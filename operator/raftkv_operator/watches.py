"""Runs kopf's watches while the API server serves the custom resource, and restarts them when it does so again.

kopf discovers the available resources only once, at startup. It would never watch a resource that is not listed yet, or
that is listed without the "patch" verb because its CRD is being deleted. kopf is therefore started only when all
resources are available. kopf exits when a watch fails permanently, and this module then waits for the resources again.

One forbidden watch stops all of kopf, and deleting a namespace deletes the operator's Role in it. kopf therefore gets
only the namespaces that the operator can read, and is restarted when that set changes.

A CRD that is being deleted disappears only after its custom resources, whose finalizers wait for the operator to tear
down their clusters. This module also performs that teardown, without a watch.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import signal
import threading
import time
from collections.abc import Coroutine, Mapping, Sequence
from typing import Any, Final, cast

import kopf

from raftkv_operator import handlers, metrics
from raftkv_operator.act.namespace_labels import NamespaceLabels
from raftkv_operator.api import constants
from raftkv_operator.backups.watches import Backups
from raftkv_operator.clients.kube import KubeClient
from raftkv_operator.internal_errors import contained, keep_running
from raftkv_operator.observe.cache import CHILDREN, Key
from raftkv_operator.observe.interfaces import CLAIMS, CLUSTERS, KubeError
from raftkv_operator.observer import MembersFactory

log = logging.getLogger(__name__)

RETRY_SECONDS: Final = 2.0
"""Polling interval while waiting for the API server or for a resource."""
COMPARE_SECONDS: Final = 60.0
"""Interval at which the watch cache is compared with a fresh list of the clusters."""
NAMESPACE_RETRY_SECONDS: Final = 10.0
"""Interval at which an unreadable namespace is retried while others are watched."""
ALL_NAMESPACES: Final = ""
MAX_QUICK_FAILURES: Final = 5
"""The process exits after this many consecutive watch failures that each occur within ``COMPARE_SECONDS`` of
starting."""


class WatchFailureError(Exception):
    """The watches fail repeatedly, although the API server serves all required resources."""


class WatchSupervisor:
    """Runs the watches and reconcile loops for the given namespaces, or for all namespaces if none is given."""

    def __init__(
        self, kube: KubeClient, members_for: MembersFactory, namespaces: Sequence[str], health: handlers.Health
    ) -> None:
        self._kube = kube
        self._members_for = members_for
        self._namespaces = namespaces or (ALL_NAMESPACES,)
        self._health = health
        self._errors: Mapping[str, str] = {}
        """The error of each namespace that is not watched."""

    @property
    def _watched(self) -> list[str]:
        return [namespace for namespace in self._namespaces if namespace not in self._errors]

    async def run(self, stop: asyncio.Event) -> None:
        """Runs the watches, restarting them as needed, until `stop` is set or a signal arrives."""
        quick_failures = 0
        while True:
            clusters = handlers.Clusters(self._kube, self._members_for)
            install_signal_handlers(stop)
            if not await run_until_stopped(stop, self._until_served(clusters)):
                return
            started, ended, backups = time.monotonic(), asyncio.Event(), Backups(self._kube, self._watched)
            await backups.look()
            labels = NamespaceLabels(self._kube) if ALL_NAMESPACES in self._watched else None
            work = (
                keep_running("watch-check", self._compare, clusters, ended),
                keep_running("namespace-check", self._retry_namespaces, ended),
                forward_stop(stop, ended),
                keep_running("backups", backups.run, ended),
                *([keep_running("namespace-labels", labels.run)] if labels else []),
            )
            helpers = [asyncio.create_task(coroutine) for coroutine in work]
            try:
                await self._watch(clusters, backups, labels, ended)
            except Exception as error:
                if not handlers.is_api_error(error):
                    raise
                quick_failures = quick_failures + 1 if time.monotonic() - started < COMPARE_SECONDS else 1
                message = error.args[0] if error.args else type(error).__name__
                log.warning("the watches failed: %s", message)
                if quick_failures >= MAX_QUICK_FAILURES:
                    raise WatchFailureError(f"the watches keep failing: {message}") from error
                await asyncio.sleep(RETRY_SECONDS)
                continue
            finally:
                for helper in helpers:
                    helper.cancel()
            if stop.is_set() or not ended.is_set():
                return  # if `ended` is not set, kopf has exited because of a signal

    async def _watch(
        self, clusters: handlers.Clusters, backups: Backups, labels: NamespaceLabels | None, ended: asyncio.Event
    ) -> None:
        registry = kopf.OperatorRegistry()
        handlers.register(registry, clusters, handlers.configure)
        backups.register(registry)
        if labels is not None:
            _watch_claims(registry, labels)
        clusterwide = ALL_NAMESPACES in self._watched
        log.info("watching %s", "all namespaces" if clusterwide else ", ".join(self._watched))
        async with handlers.logged_in(registry, self._kube.connection):
            await kopf.operator(
                registry=registry,
                standalone=True,
                identity=cast("Any", "raftkv-operator"),  # The default fails for a user ID without a name.
                clusterwide=clusterwide,
                namespaces=() if clusterwide else self._watched,
                stop_flag=ended,
            )

    async def _compare(self, clusters: handlers.Clusters, ended: asyncio.Event) -> None:
        """Detects a stalled watch or a forbidden namespace, and sets `ended` to restart the watches.

        A watch is stalled if the cache lacks the same version of a cluster in two consecutive comparisons. The liveness
        probe then fails until a later comparison finds no stalled watch.
        """
        before: Mapping[Key, str] = {}
        while True:
            await asyncio.sleep(COMPARE_SECONDS)
            listed: dict[Key, str] = {}
            for namespace in self._watched:
                try:
                    listed |= await self._kube.versions(CLUSTERS, namespace)
                except KubeError as error:
                    if error.code == 403:  # An open watch outlives its permission by up to five minutes.
                        ended.set()
            missed = {key: version for key, version in listed.items() if clusters.cache.version(key) != version}
            stalled = sorted(key for key, version in missed.items() if before.get(key) == version)
            self._health.stalled = f"the watch has missed a change to {'/'.join(stalled[0])}" if stalled else ""
            if stalled:
                log.warning("%s; restarting the watches", self._health.stalled)
                ended.set()
            before = missed

    async def _retry_namespaces(self, ended: asyncio.Event) -> None:
        """Sets `ended` to restart the watches when a namespace becomes readable."""
        while self._errors:
            await asyncio.sleep(NAMESPACE_RETRY_SECONDS)
            for namespace in self._errors:
                with contextlib.suppress(KubeError):
                    await self._probe(namespace)
                    ended.set()

    # --- before the watches ---

    async def _until_served(self, clusters: handlers.Clusters) -> None:
        """Waits until the API server serves all watched resources. Logs the reason for waiting whenever it changes."""
        while True:
            message = await self._missing(clusters)
            if message and message != self._health.waiting:
                log.warning("waiting: %s", message)
            self._health.waiting = message
            if not message:
                return
            await asyncio.sleep(RETRY_SECONDS)

    async def _missing(self, clusters: handlers.Clusters) -> str:
        """Selects the namespaces to watch. If there is none, returns the reason, and otherwise an empty string."""
        errors: dict[str, str] = {}
        found: set[Key] = set()
        if problem := await self._definition_problem(clusters):
            errors = dict.fromkeys(self._namespaces, problem)
        else:
            for namespace in self._namespaces:
                try:
                    found |= await self._probe(namespace)
                except KubeError as error:
                    errors[namespace] = str(error)
        self._errors = errors
        metrics.forget_clusters(keep=found)
        self._report_namespaces()
        return "" if self._watched else errors[self._namespaces[0]]

    async def _probe(self, namespace: str) -> set[Key]:
        """Returns a namespace's clusters. Raises ``KubeError`` if any watched resource is unreadable there."""
        found = set(await self._kube.versions(CLUSTERS, namespace))
        for resource in CHILDREN:
            await self._kube.versions(resource, namespace, limit=1)
        return found

    def _report_namespaces(self) -> None:
        for namespace in self._namespaces:
            metrics.NAMESPACE_WATCHED.labels(namespace).set(namespace not in self._errors)
        if not self._watched:
            return  # ``_until_served`` reports the wait.
        problems = [f"cannot watch namespace {namespace}: {error}" for namespace, error in self._errors.items()]
        self._health.unwatched = "; ".join(problems)
        for problem in problems:
            log.warning("%s. Restore the operator's Role there, or remove the namespace from its settings", problem)

    async def _definition_problem(self, clusters: handlers.Clusters) -> str:
        """Returns why the custom resource is not served, or an empty string if it is.

        If the CRD is being deleted, it also tears down the remaining clusters.
        """
        try:
            verbs = await self._kube.verbs(CLUSTERS)
        except KubeError as error:
            return str(error)
        if not verbs:
            return "the custom resource definition is not installed"
        if "patch" in verbs:
            return ""
        problem = "the custom resource definition is being deleted"
        for namespace in self._namespaces:
            try:
                await self._tear_down(clusters, namespace)
            except KubeError as error:
                problem = str(error)
        return problem

    async def _tear_down(self, clusters: handlers.Clusters, namespace: str) -> None:
        """Tears down the clusters that are being deleted together with the CRD, and removes their finalizers."""
        for key in await self._kube.versions(CLUSTERS, namespace):
            if not await self._is_being_deleted(key) or not await clusters.delete(key):
                continue
            meta = ((await self._kube.get(CLUSTERS, *key)) or {"metadata": {}})["metadata"]
            rest = [finalizer for finalizer in meta.get("finalizers") or [] if finalizer != constants.FINALIZER]
            if meta:
                patch = {"metadata": {"resourceVersion": meta["resourceVersion"], "finalizers": rest}}
                await self._kube.merge(CLUSTERS, *key, patch)

    async def _is_being_deleted(self, key: Key) -> bool:
        """Returns True if a cluster is being deleted and still has the operator's finalizer."""
        meta = ((await self._kube.get(CLUSTERS, *key)) or {"metadata": {}})["metadata"]
        return "deletionTimestamp" in meta and constants.FINALIZER in (meta.get("finalizers") or [])


def _watch_claims(registry: kopf.OperatorRegistry, labels: NamespaceLabels) -> None:
    @kopf.on.event(CLAIMS.group, CLAIMS.version, CLAIMS.plural, registry=registry, id="see-retained-claims")
    async def observed(event: Any, **_: Any) -> None:
        with contained("watch-event"):
            labels.observe(dict(event["object"]), event["type"] == "DELETED")


def install_signal_handlers(stop: asyncio.Event) -> None:
    """Installs SIGINT and SIGTERM handlers that set `stop`.

    They are needed before kopf installs its own handlers, and again after kopf exits, when its handlers have no effect.
    """
    if threading.current_thread() is threading.main_thread():
        for number in (signal.SIGINT, signal.SIGTERM):
            asyncio.get_running_loop().add_signal_handler(number, stop.set)


async def forward_stop(stop: asyncio.Event, ended: asyncio.Event) -> None:
    """Sets `ended` as soon as `stop` is set."""
    await stop.wait()
    ended.set()


async def run_until_stopped(stop: asyncio.Event, work: Coroutine[Any, Any, None]) -> bool:
    """Runs `work` and cancels it if `stop` is set first. Returns True if the work completed."""
    working, stopping = asyncio.create_task(work), asyncio.create_task(stop.wait())
    await asyncio.wait([working, stopping], return_when=asyncio.FIRST_COMPLETED)
    done = working.done()
    for task in (working, stopping):
        task.cancel()
    await asyncio.gather(stopping, return_exceptions=True)
    await asyncio.gather(working, return_exceptions=not done)
    return done
