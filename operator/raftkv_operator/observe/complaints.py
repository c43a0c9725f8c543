"""What only Events tell: why a StatefulSet has no pod, a pod no volume, a claim no disk.

A pod that a policy or a quota forbids leaves nothing but Warnings about its StatefulSet, and a mount that fails only
Warnings about the pod. They are looked up for members that have not been ready for a while and of which nothing else
says why, once in ``KEEP_SECONDS`` each: a cluster at rest costs nothing.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Mapping
from datetime import timedelta
from typing import Final

from raftkv_operator.api.types import Object
from raftkv_operator.observe.seams import Kube, KubeError
from raftkv_operator.observe.views import Observed, one_line

ASKED_AFTER: Final = timedelta(seconds=10)
"""A member that starts is not ready for a moment; nobody need be asked why."""
KEEP_SECONDS: Final = 60.0
"""So long an answer holds."""
MAX_OBJECTS: Final = 1000
"""Objects that are kept in mind; beyond, all are looked up again."""


class Complaints:
    """The latest Warnings about objects of members that are held up."""

    def __init__(self, kube: Kube, clock: Callable[[], float] = time.monotonic) -> None:
        self._kube = kube
        self._clock = clock
        self._known: dict[str, tuple[str, float]] = {}

    async def of(self, seen: Observed) -> Mapping[int, str]:
        """Sentences by number; only of members that have not been ready for a while."""
        found = {}
        for number in seen.sets:
            uid = _to_ask(seen, number) if seen.unready_for(number) >= ASKED_AFTER else ""
            words = await self._about(seen.namespace, uid) if uid else ""
            if words:
                found[number] = words
        return found

    async def _about(self, namespace: str, uid: str) -> str:
        now = self._clock()
        words, until = self._known.get(uid, ("", 0.0))
        if now < until:
            return words
        try:
            words = _latest(await self._kube.warnings(namespace, uid))
        except KubeError:
            words = ""  # a help, no need: an operator may lack the leave to read Events
        if len(self._known) >= MAX_OBJECTS:
            self._known.clear()
        self._known[uid] = (words, now + KEEP_SECONDS)
        return words


def _to_ask(seen: Observed, number: int) -> str:
    """The uid of the object whose Events may tell more than the pod's status; empty if none is needed."""
    workload, pod, claim = seen.sets[number], seen.pods.get(number), seen.claims.get(number)
    if pod is None:
        return workload.uid if workload.replicas and not workload.deleting else ""
    if pod.running or pod.deleting or pod.exit_code is not None:
        return ""
    if not pod.host:
        return claim.uid if claim is not None and "PersistentVolumeClaim" in pod.held_up else ""
    return "" if pod.held_up else pod.uid


def _latest(events: list[Object]) -> str:
    # The pod's status has the scheduler's verdict. Its Event outlives that, for example while an image is pulled.
    newest = max((one for one in events if one.get("reason") != "FailedScheduling"), key=_when, default=None)
    if newest is None:
        return ""
    # "create Pod demo-1-0 in StatefulSet demo-1 failed error: pods "demo-1-0" is forbidden: ...": the cause alone.
    return one_line((newest.get("message") or newest.get("reason") or "").rpartition(" failed error: ")[2])


def _when(event: Object) -> str:
    series = event.get("series") or {}
    meta = event["metadata"]
    times = (series.get("lastObservedTime"), event.get("lastTimestamp"), event.get("eventTime"))
    return max((one for one in times if one), default=meta.get("creationTimestamp") or "")
