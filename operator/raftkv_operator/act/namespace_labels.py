"""Labels each namespace that holds retained claims, so that the admission policy refuses its deletion early.

Claims outlive their cluster, so this is one task for all namespaces and not a part of a cluster's loop. The watch on
claims only selects the namespaces to examine. Each write follows a fresh read of the claims. A failure blocks nothing
else, because the policy also protects the claims themselves.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
from typing import Final

from raftkv_operator.api.constants import LABEL_CLUSTER
from raftkv_operator.api.deletion_protection import NAMESPACE_LABEL, retained_for
from raftkv_operator.api.types import Object
from raftkv_operator.observe.deletion_protection import PERMANENT_NAMESPACES
from raftkv_operator.observe.interfaces import CLAIMS, NAMESPACES, Kube, KubeError

log = logging.getLogger(__name__)

RESYNC_SECONDS: Final = 60.0
"""Interval at which failed writes are retried, and labels that someone else has changed are corrected."""


class NamespaceLabels:
    """Keeps ``NAMESPACE_LABEL`` on exactly the namespaces that hold retained claims."""

    def __init__(self, kube: Kube) -> None:
        self._kube = kube
        self._retained: dict[tuple[str, str], str] = {}
        """The cluster of each retained claim that the watch has reported, by namespace and name."""
        self._changed: set[str] = set()
        """The namespaces whose retained claims have changed since the last pass."""
        self._errors: dict[str, str] = {}
        """The last error of each namespace, so that it is logged once. The key of the list's error is empty."""
        self._wakeup = asyncio.Event()

    def observe(self, claim: Object, deleted: bool) -> None:
        """Handles a watch event for a claim."""
        key = namespace, _ = claim["metadata"]["namespace"], claim["metadata"]["name"]
        cluster = None if deleted else retained_for(claim)
        if namespace in PERMANENT_NAMESPACES or self._retained.get(key) == cluster:
            return
        if cluster is None:
            del self._retained[key]
        else:
            self._retained[key] = cluster
        self._changed.add(namespace)
        self._wakeup.set()

    async def run(self) -> None:
        """Maintains the labels until the task is cancelled."""
        while True:
            await self.reconcile(resync=True)
            due = asyncio.get_running_loop().time() + RESYNC_SECONDS
            while await self._is_woken_before(due):
                await self.reconcile(resync=False)

    async def _is_woken_before(self, due: float) -> bool:
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout_at(due):
                await self._wakeup.wait()
        return asyncio.get_running_loop().time() < due

    async def reconcile(self, *, resync: bool) -> None:
        """Corrects the namespaces whose claims have changed, or with ``resync`` all namespaces."""
        self._wakeup.clear()
        changed, self._changed = self._changed, set()
        try:
            found = await self._kube.select(NAMESPACES, "", NAMESPACE_LABEL)
        except KubeError as error:
            self._report("", error)
            return
        actual = {item["metadata"]["name"]: item["metadata"]["labels"][NAMESPACE_LABEL] for item in found}
        # The label names the first cluster in alphabetical order, which the reversed order writes last.
        by_cluster = sorted(self._retained.items(), key=lambda item: item[1], reverse=True)
        expected = {namespace: cluster for (namespace, _), cluster in by_cluster}
        differing = {name for name in actual.keys() | expected.keys() if actual.get(name) != expected.get(name)}
        self._errors = {name: error for name, error in self._errors.items() if name in differing}
        for namespace in sorted(differing if resync else differing & changed):
            try:
                await self._correct(namespace, actual.get(namespace))
            except KubeError as error:
                self._report(namespace, error)

    async def _correct(self, namespace: str, actual: str | None) -> None:
        clusters = map(retained_for, await self._kube.select(CLAIMS, namespace, LABEL_CLUSTER))
        desired = min((cluster for cluster in clusters if cluster is not None), default=None)
        if desired != actual:
            await self._kube.merge(NAMESPACES, "", namespace, {"metadata": {"labels": {NAMESPACE_LABEL: desired}}})
            log.info("%s the label %s of namespace %s", "set" if desired else "removed", NAMESPACE_LABEL, namespace)

    def _report(self, namespace: str, error: KubeError) -> None:
        if error.code != 404 and self._errors.get(namespace) != str(error):
            log.warning(
                "cannot maintain the label %s of %s: %s. The admission policy requires it only to refuse a "
                "namespace's deletion early (docs/accidental-deletion.md#deleting-a-namespace)",
                NAMESPACE_LABEL,
                f"namespace {namespace}" if namespace else "namespaces",
                error,
            )
        self._errors[namespace] = str(error)
