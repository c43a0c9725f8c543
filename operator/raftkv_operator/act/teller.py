"""What is told of a cluster: its status, the Events that a change of it is worth, and its metrics."""

from __future__ import annotations

import logging
import math
from collections.abc import Mapping
from dataclasses import replace
from datetime import datetime
from typing import Any

from raftkv_operator import metrics
from raftkv_operator.act.setbacks import refused
from raftkv_operator.api.types import ClusterSpec, Object
from raftkv_operator.observe.cache import Key
from raftkv_operator.observe.reader import Extras, Objects, observe, read_latch
from raftkv_operator.observe.seams import CLUSTERS, EVENTS, Kube, KubeError
from raftkv_operator.observe.views import Observed
from raftkv_operator.status.conditions import build_status, changes, unseen_status
from raftkv_operator.status.events import Event, event_object, transitions
from raftkv_operator.status.kept import Unkept
from raftkv_operator.status.outlook import Outlook

log = logging.getLogger(__name__)


class Teller:
    """Tells of one cluster."""

    def __init__(self, kube: Kube, key: Key) -> None:
        self._kube = kube
        self._key = key
        self._unkept = Unkept()

    def restore(self, cluster: Object) -> Object:
        """The custom resource with the status as it was told, whatever an older CRD has made of it."""
        return self._unkept.restore(cluster)

    async def tell(
        self, spec: ClusterSpec | None, seen: Observed, old: Mapping[str, Any], outlook: Outlook
    ) -> Observed | None:
        """Writes what has changed in the status, and the Events that the change is worth.

        The answer to that write is as good as a fresh read: it gives the resourceVersion for a compare-and-swap, but
        only if latch, spec and deletion are still those that the decision was made on. None if they are not.
        """
        status = build_status(spec, seen, outlook, old)
        if spec is not None:
            self.show(spec, seen, {**old, **status})
        patch = changes(status, old)
        if not patch:
            return seen
        try:
            answer = await self._kube.merge(CLUSTERS, *self._key, {"status": patch}, "status")
        except KubeError as error:
            if error.code == 404:
                return None
            if not refused(error):
                raise
            # What cannot be told can be done all the same; what was read still holds.
            log.warning("%s/%s: the status is refused: %s", *self._key, error)
            self._unkept.refused(status, patch, old)
            return seen
        self._unkept.learn(status, patch, answer.get("status") or {})
        for event in transitions(status, old):
            await self.record(event, seen)
        meta = answer["metadata"]
        same = (
            meta["uid"] == seen.uid
            and int(meta.get("generation", 1)) == seen.generation
            and ("deletionTimestamp" in meta) == (seen.deleting_since is not None)
            and read_latch(answer.get("status") or {}, seen.claims.values()) == seen.latch
        )
        return replace(seen, resource_version=meta["resourceVersion"], has_status=True) if same else None

    async def tell_failure(self, words: str, now: datetime) -> None:
        """Says why the operator cannot even look at a cluster, where that can be said at all."""
        try:
            raw = await self._kube.get(CLUSTERS, *self._key)
            if raw is None:
                return
            old = raw.get("status") or {}
            seen = await observe(Objects(raw, [], [], []), None, now, Extras())
            status = unseen_status(seen, words, old)
            patch = changes(status, old)
            if patch:
                await self._kube.merge(CLUSTERS, *self._key, {"status": patch}, "status")
                for event in transitions(status, old):
                    await self.record(event, seen)
        except Exception:
            # The failure itself stands in the log; that it cannot be told must not end the loop.
            log.debug("%s/%s: not told", *self._key, exc_info=True)

    async def record(self, event: Event, seen: Observed) -> None:
        """Leaves an Event; that it cannot be left is no reason to stop."""
        try:
            await self._kube.create(EVENTS, seen.namespace, event_object(event, seen, seen.now))
        except KubeError as error:
            if error.code != 409:
                log.warning("%s/%s: event %s not recorded: %s", *self._key, event.reason, error)

    def show(self, spec: ClusterSpec, seen: Observed, status: Mapping[str, Any]) -> None:
        """Sets the cluster's metrics."""
        conf = seen.configuration
        unled = math.nan if seen.shut_out else -1  # no alert compares true with what is not known
        margin = conf.live_voters - conf.quorum if conf is not None else unled
        metrics.cluster_seen(*self._key, status, spec_replicas=spec.replicas, generation=seen.generation, margin=margin)
