"""Connects kopf's watches to the backup reconciler (``BackupReconciler``). The handlers modify no object.

Clusters are reconciled even if backups are unavailable. If the backup CRDs or their RBAC rules have not been applied
yet, the operator logs that once and checks again every minute.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Sequence
from typing import Any, Final

import kopf

from raftkv_operator import metrics
from raftkv_operator.backups.reconciler import BackupReconciler
from raftkv_operator.clients.kube import KubeClient
from raftkv_operator.internal_errors import contained
from raftkv_operator.observe.interfaces import BACKUPS, PODS, SCHEDULES, KubeError, Resource

log = logging.getLogger(__name__)

RETRY_SECONDS: Final = 60.0


class Backups:
    """Runs the backup reconciler for the given namespaces, or for all namespaces if none is given.

    An instance lasts as long as one set of watches.
    """

    def __init__(self, kube: KubeClient, namespaces: Sequence[str]) -> None:
        self._kube = kube
        self._namespaces = namespaces
        self._reconciler: BackupReconciler | None = None
        self._last_warning = ""

    async def look(self) -> bool:
        """Returns whether backups can be reconciled, and creates the reconciler if so.

        A watch requires that the API server serves the resource and that the operator may read it.
        """
        try:
            for resource in (BACKUPS, SCHEDULES):
                if "patch" not in await self._kube.verbs(resource):
                    return self._unavailable(f"{resource.plural} are not installed: apply deploy/crd-backups.yaml")
                for namespace in self._namespaces or ("",):
                    await self._kube.versions(resource, namespace, limit=1)
        except KubeError as error:
            return self._unavailable(str(error))
        self._reconciler = BackupReconciler(self._kube)
        return True

    def _unavailable(self, reason: str) -> bool:
        if reason != self._last_warning:
            log.warning("backups are not reconciled: %s", reason)
            self._last_warning = reason
        return False

    def register(self, registry: kopf.OperatorRegistry) -> None:
        """Registers the handlers. The watch on member pods also reports backup pods, which have the same label."""
        if self._reconciler is not None:
            for resource in (BACKUPS, SCHEDULES, PODS):
                _watch(registry, self._reconciler, resource)

    async def run(self, ended: asyncio.Event) -> None:
        """Runs the reconciler until the task is cancelled.

        If backups are unavailable, polls until they become available and then sets ``ended``, which ends the current
        watches so that they can be set up again with the backup resources.
        """
        if self._reconciler is not None:
            await self._reconciler.run()
        await asyncio.sleep(RETRY_SECONDS)
        while not await self.look():
            await asyncio.sleep(RETRY_SECONDS)
        ended.set()


def _watch(registry: kopf.OperatorRegistry, reconciler: BackupReconciler, resource: Resource) -> None:
    group, version, plural = resource.group, resource.version, resource.plural

    @kopf.on.event(group, version, plural, registry=registry, id=f"see-{plural}-of-backups")
    async def observed(event: Any, **_: Any) -> None:
        metrics.WATCH_LAST_EVENT.labels(plural).set_to_current_time()
        # A malformed object must not prevent the other objects from being handled.
        with contained("watch-event"):
            reconciler.observe(resource, dict(event["object"]), event["type"] == "DELETED")
