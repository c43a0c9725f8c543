"""Leader election among operator replicas with a Kubernetes Lease, using client-go's protocol.

Clocks of different hosts are never compared. A Lease counts as expired when its record has not changed for the duration
that the record specifies, measured by the observer's own clock.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from datetime import UTC, datetime
from typing import Any, Final

from raftkv_operator.api.types import Object
from raftkv_operator.observe.interfaces import LEASES, Kube, KubeError

DURATION_SECONDS: Final = 15
"""Time without a renewal after which another candidate may acquire the Lease."""
RENEWAL_DEADLINE_SECONDS: Final = 10.0
"""Time without a successful renewal after which the holder stops acting, well before another candidate can start."""
RETRY_SECONDS: Final = 2.0
_RELEASED_SECONDS: Final = 1
"""Lease duration that client-go writes when it releases a Lease. The API server rejects 0."""


class Lease:
    """One candidate's view of a Lease.

    ``place`` is the Lease's (namespace, name). ``holder`` is the candidate's identity.
    """

    def __init__(
        self, kube: Kube, place: tuple[str, str], holder: str, clock: Callable[[], float] = time.monotonic
    ) -> None:
        self.leader = ""
        """Identity of the holder when the Lease was last read. Empty if there was none."""
        self._kube, self._place, self._holder, self._clock = kube, place, holder, clock
        self._last_spec: Any = None
        self._last_spec_at = 0.0

    def __str__(self) -> str:
        return "/".join(self._place)

    async def hold(self) -> bool:
        """Acquires the Lease if it is free or expired, or renews it. Returns whether this candidate now holds it.

        Raises ``KubeError`` if the outcome is unknown.
        """
        namespace, name = self._place
        found = await self._kube.get(LEASES, namespace, name)
        try:
            if found is None:
                body = {"apiVersion": "coordination.k8s.io/v1", "kind": "Lease", "metadata": {"name": name}}
                await self._kube.create(LEASES, namespace, {**body, "spec": self._spec({})})
            elif self._held_unexpired(found.get("spec") or {}):
                return False
            else:
                await self._kube.replace(
                    LEASES, namespace, name, {**found, "spec": self._spec(found.get("spec") or {})}
                )
        except KubeError as error:
            if error.code == 409:  # Another candidate wrote the Lease first.
                return False
            raise
        self.leader = self._holder
        return True

    def held_by_other(self) -> bool:
        """Returns whether another candidate held the Lease when it was last read."""
        return self.leader not in ("", self._holder)

    async def release(self) -> None:
        """Releases the Lease if this candidate holds it, so that others need not wait for it to expire."""
        namespace, name = self._place
        found = await self._kube.get(LEASES, namespace, name)
        spec = (found or {}).get("spec") or {}
        if found is not None and spec.get("holderIdentity") == self._holder:
            released = {**self._spec(spec), "holderIdentity": "", "leaseDurationSeconds": _RELEASED_SECONDS}
            await self._kube.replace(LEASES, namespace, name, {**found, "spec": released})

    def _held_unexpired(self, spec: Object) -> bool:
        """Records the observed ``spec``, and returns whether another candidate holds an unexpired Lease."""
        self.leader = spec.get("holderIdentity") or ""
        if spec != self._last_spec:
            self._last_spec, self._last_spec_at = spec, self._clock()
        duration_seconds = float(spec.get("leaseDurationSeconds") or DURATION_SECONDS)
        return self.held_by_other() and self._clock() < self._last_spec_at + duration_seconds

    def _spec(self, before: Object) -> Object:
        """Returns the Lease spec with this candidate as the holder. Its timestamps are local and only informational."""
        now = datetime.now(UTC).strftime("%Y-%m-%dT%H:%M:%S.%fZ")
        held_before = before.get("holderIdentity") == self._holder
        return {
            **before,
            "holderIdentity": self._holder,
            "leaseDurationSeconds": DURATION_SECONDS,
            "acquireTime": before.get("acquireTime") or now if held_before else now,
            "renewTime": now,
            "leaseTransitions": int(before.get("leaseTransitions") or 0) + (not held_before and bool(before)),
        }
