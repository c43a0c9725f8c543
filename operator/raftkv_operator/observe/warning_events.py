"""Reads failure causes that appear only in Events: why a StatefulSet has no pod, a pod no mount, or a claim no volume.

If a policy or a quota forbids a pod, the only trace is a Warning Event on its StatefulSet. A failed mount leaves only
Warning Events on the pod. Events are read only for members that have been unready for a while with no other known
cause, and at most once per ``CACHE_SECONDS`` for each object. A healthy cluster therefore causes no requests.

The same lookup finds a running image pull, which a pod's status does not distinguish from a stuck container runtime. It
also finds the error of a resize whose claim has no message.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Mapping
from datetime import timedelta
from typing import Final, NamedTuple

from raftkv_operator.api.types import Object
from raftkv_operator.observe.interfaces import KubeError, KubeReader
from raftkv_operator.observe.object_views import one_line
from raftkv_operator.observe.openshift import shorten_rejection
from raftkv_operator.observe.state import Observed

LOOKUP_DELAY: Final = timedelta(seconds=10)
"""How long a member must be unready before Events are read. Every starting member is briefly unready."""
CACHE_SECONDS: Final = 60.0
"""How long the result of a lookup is cached."""
MAX_OBJECTS: Final = 1000
"""Maximum number of cached results. At the limit, the cache is cleared."""
IGNORED_REASONS: Final = ("FailedScheduling", "Unhealthy")
"""Events that do not explain why a container has not started.

The pod's status already has the scheduler's result, and its Event can be stale while the image is being pulled. A
failed probe means that the container has started, and the Event can arrive before the pod's status shows that.
"""
_RESIZE_FAILURES: Final = ("VolumeResizeFailed", "FileSystemResizeFailed")


class _Lookup(NamedTuple):
    warning: str
    resize_error: str
    is_pulling: bool
    expires_at: float


class WarningEvents:
    """Looks up and caches the latest Warning Events for the objects of members that cannot start."""

    def __init__(self, kube: KubeReader, clock: Callable[[], float] = time.monotonic) -> None:
        self._kube = kube
        self._clock = clock
        self._cache: dict[str, _Lookup] = {}

    async def of(self, observed: Observed) -> Mapping[int, str]:
        """Returns the latest Warning message for each member that has been unready for ``LOOKUP_DELAY``, by number."""
        found = {}
        for number in observed.sets:
            uid = _uid_to_inspect(observed, number)
            message = await self.about(observed.namespace, uid) if uid else ""
            # After a reboot, a failed mount keeps the container terminated. Other Events add nothing to an exit.
            exited = number in observed.pods and observed.pods[number].exit_code is not None
            if message and (not exited or "MountVolume." in message):
                found[number] = one_line(message)
        return found

    async def pulling(self, observed: Observed) -> frozenset[int]:
        """Returns the numbers of the members for which a kubelet is pulling an image."""
        found = set()
        for number in observed.sets:
            uid = _uid_to_inspect(observed, number)
            if uid and (await self._look_up(observed.namespace, uid)).is_pulling:
                found.add(number)
        return frozenset(found)

    async def resize_errors(self, observed: Observed) -> Mapping[int, str]:
        """Returns the latest resize error for each growing claim whose conditions have no message, by member number."""
        found = {}
        for claim in observed.member_claims:
            if claim.is_growing and not (claim.resize is not None and claim.resize.message):
                found[claim.number] = one_line((await self._look_up(observed.namespace, claim.uid)).resize_error)
        return found

    async def about(self, namespace: str, uid: str) -> str:
        """Returns the latest Warning message for an object, or an empty string."""
        return (await self._look_up(namespace, uid)).warning

    async def _look_up(self, namespace: str, uid: str) -> _Lookup:
        now, cached = self._clock(), self._cache.get(uid)
        if cached is not None and now < cached.expires_at:
            return cached
        try:
            events = await self._kube.events(namespace, uid)
        except KubeError:
            events = []  # Events are optional, and the operator may lack permission to read them.
        if len(self._cache) >= MAX_OBJECTS:
            self._cache.clear()
        warnings = [event for event in events if event.get("type") != "Normal"]
        resize_error = _latest([event for event in warnings if event.get("reason") in _RESIZE_FAILURES])
        self._cache[uid] = _Lookup(_latest(warnings), resize_error, _is_pulling(events), now + CACHE_SECONDS)
        return self._cache[uid]


def _uid_to_inspect(observed: Observed, number: int) -> str:
    """Returns the UID of the member's StatefulSet, claim or pod whose Events may explain why it does not run.

    Returns an empty string if Events would add nothing to the pod's status.
    """
    if observed.unready_for(number) < LOOKUP_DELAY:
        return ""
    workload, pod = observed.sets[number], observed.pods.get(number)
    if pod is None:
        return workload.uid if workload.replicas and not workload.deleting else ""
    if pod.running or pod.loading or pod.deleting or pod.has_failed:
        return ""
    if not pod.host:
        claim = observed.awaited_claim(number)
        return claim.uid if claim is not None else ""
    return "" if pod.blocked_reason else pod.uid


def _latest(events: list[Object]) -> str:
    relevant = [event for event in events if event.get("reason") not in IGNORED_REASONS]
    if any("MountVolume." in str(event.get("message")) for event in relevant):
        # Some kubelets alternate between the cause and this summary.
        relevant = [event for event in relevant if "Unable to attach or mount" not in str(event.get("message"))]
    newest = max(relevant, key=_when, default=None)
    if newest is None:
        return ""
    # Keeps only the cause from a message such as:
    # "create Pod demo-1-0 in StatefulSet demo-1 failed error: pods "demo-1-0" is forbidden: ..."
    return shorten_rejection(str(newest.get("message") or newest.get("reason") or "").rpartition(" failed error: ")[2])


def _is_pulling(events: list[Object]) -> bool:
    """Returns whether the last Event of any container is the start of a pull."""
    last_reasons = {}
    # Timestamps have whole seconds, so the result of a quick pull can have the same time as its start.
    for event in sorted(events, key=lambda event: (_when(event), event.get("reason") != "Pulling")):
        container = (event.get("involvedObject") or {}).get("fieldPath")
        last_reasons[container] = event.get("reason")
    return "Pulling" in last_reasons.values()


def _when(event: Object) -> str:
    series = event.get("series") or {}
    meta = event["metadata"]
    times = (series.get("lastObservedTime"), event.get("lastTimestamp"), event.get("eventTime"))
    return max((timestamp for timestamp in times if timestamp), default=meta.get("creationTimestamp") or "")
