"""Looks up the zone of each host in the labels of its Node object.

The downward API gives a pod its node's name, but not the node's labels. The operator therefore reads them once a pod is
scheduled, and passes the zone to the members in the replicated settings (M7).
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable, Mapping
from typing import Final

from raftkv_operator.api.pods import DO_NOT_DISRUPT, LABEL_ZONE
from raftkv_operator.observe.interfaces import NODES, KubeError, KubeReader

CACHE_SECONDS: Final = 600.0
"""How long a host's zone is cached. A zone changes only if someone edits the label."""
FAILURE_CACHE_SECONDS: Final = 60.0
"""How long a failed lookup is cached, for example if the Node does not exist or may not be read."""
MAX_HOSTS: Final = 1000
"""Maximum number of cached hosts. At the limit, the cache is cleared."""


class Zones:
    """A cache of the zone of each host."""

    def __init__(self, kube: KubeReader, clock: Callable[[], float] = time.monotonic) -> None:
        self._kube = kube
        self._clock = clock
        self._cache: dict[str, tuple[str, float]] = {}
        self.consolidated: set[str] = set()
        """The hosts, among those that were looked up, that Karpenter may delete to save costs."""

    async def of(self, hosts: Iterable[str]) -> Mapping[str, str]:
        """Returns the zones by host name. Zones are optional, so a host that is unlabeled or unreadable is omitted."""
        found = {}
        for host in sorted(set(hosts)):
            zone = await self._of(host)
            if zone:
                found[host] = zone
        return found

    async def _of(self, host: str) -> str:
        now = self._clock()
        zone, until = self._cache.get(host, ("", 0.0))
        if now < until:
            return zone
        ttl = CACHE_SECONDS
        try:
            node = await self._kube.get(NODES, "", host)
            metadata = (node or {}).get("metadata", {})
            labels, annotations = metadata.get("labels") or {}, metadata.get("annotations") or {}
            zone = labels.get(LABEL_ZONE, "")
            self.consolidated.discard(host)
            if "karpenter.sh/nodepool" in labels and annotations.get(DO_NOT_DISRUPT) != "true":
                self.consolidated.add(host)
        except KubeError:
            ttl = FAILURE_CACHE_SECONDS
        if len(self._cache) >= MAX_HOSTS:
            self._cache.clear()
            self.consolidated &= {host}
        self._cache[host] = (zone, now + (ttl if zone else FAILURE_CACHE_SECONDS))
        return zone
