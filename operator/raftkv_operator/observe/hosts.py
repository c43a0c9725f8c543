"""What has become of the hosts of members that do not run, and which disks lie on them (J2).

A member is given up for what is known of its disk and its host, and the API server is the witness: a Node object that
is gone or not ready, a volume that can be used on one host only. They are read while a member has not been ready for
some seconds, so that a cluster at rest and an ordinary start cost nothing. What may not be read is unknown, and the
unknown is no evidence.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Collection, Mapping
from dataclasses import replace
from datetime import datetime, timedelta
from typing import Any, Final, TypeVar

from raftkv_operator.api.types import Object
from raftkv_operator.observe.affinity import is_node_key, locating_labels, reaches
from raftkv_operator.observe.host import HostView
from raftkv_operator.observe.seams import NODES, PERSISTENT_VOLUMES, Kube, KubeError
from raftkv_operator.observe.views import Observed, parse_time

LOOK_AFTER: Final = timedelta(seconds=10)
"""So long a member has not been ready when its host is looked at: most only start."""
KEEP: Final = timedelta(seconds=5)
"""An answer is good for so long."""
KEEP_ON_ERROR: Final = timedelta(seconds=60)
"""And so long while the API server fails to give another, so that a hiccup breaks no evidence."""
KEEP_LABEL: Final = timedelta(minutes=5)
"""How long the meaning of a label is cached. Finding it out lists every Node."""
FORBIDDEN: Final = (401, 403)

V = TypeVar("V")


class Hosts:
    """Hosts and places of disks of one cluster, as far as they are known."""

    def __init__(self, kube: Kube, clock: Callable[[], datetime]) -> None:
        self._kube = kube
        self._clock = clock
        self._known: dict[tuple[str, str], tuple[Any, datetime]] = {}

    async def look(self, seen: Observed, leave: Collection[str] = ()) -> Observed:
        """The same picture with the hosts that the fate of its missing members hangs on, and of those that are to leave
        one."""
        hosts: dict[str, HostView] = {}
        disk_hosts: dict[int, str] = {}
        to_leave = {number for number, pod in seen.pods.items() if pod.host in leave}
        late = [
            e.number
            for e in (seen.latch.members if seen.latch else ())
            if seen.unready_for(e.number) >= LOOK_AFTER or e.number in to_leave
        ]
        for number in late:
            claim, pod, workload = seen.claims.get(number), seen.pods.get(number), seen.sets.get(number)
            if claim is not None and claim.volume:
                place = await self._ask(("disk", claim.volume), self._disk_host)
                if place is not None:
                    disk_hosts[number], hosts[place[0]] = place
            for host in {pod.host if pod is not None else "", workload.host if workload is not None else ""} - {""}:
                found = await self._ask(("name", host), self._by_name)
                if found is not None:
                    hosts[host] = found
        if not late:
            self._known.clear()
            return seen
        return replace(seen, hosts=hosts, disk_hosts=disk_hosts)

    async def _ask(
        self, key: tuple[str, str], read: Callable[[str], Awaitable[V | None]], keep: timedelta = KEEP
    ) -> V | None:
        """An answer that is fresh enough, else a new one; None where there is none."""
        now = self._clock()
        value: V | None
        value, read_at = self._known.get(key, (None, None))
        age = now - read_at if read_at is not None else None
        if age is not None and timedelta(0) <= age < keep:
            return value
        try:
            value = await read(key[1])
        except KubeError as error:
            if error.code not in FORBIDDEN and age is not None and timedelta(0) <= age < KEEP_ON_ERROR:
                return value
            value = None
        self._known[key] = (value, now)
        return value

    async def _by_name(self, host: str) -> HostView | None:
        node = await self._kube.get(NODES, "", host)
        return host_view(node) if node is not None else HostView(exists=False)

    async def _volume(self, name: str) -> Object | None:
        return await self._kube.get(PERSISTENT_VOLUMES, "", name)

    async def _disk_host(self, volume_name: str) -> tuple[str, HostView] | None:
        """The only host on which a volume can be used. None if there are several, and if that is unknown."""
        volume = await self._ask(("volume", volume_name), self._volume)
        labels = locating_labels(volume) if volume is not None else ()
        if volume is None or not labels:
            return None
        nodes: dict[str, Object] = {}
        for key, value in labels:
            found = await self._kube.select(NODES, "", f"{key}={value}")
            nodes |= {node["metadata"]["name"]: node for node in found}
        if len(nodes) > 1:
            nodes = {name: node for name, node in nodes.items() if reaches(volume, node)}
        elif not nodes and len(labels) == 1:
            return await self._deleted_host(*labels[0])
        return next(((name, host_view(node)) for name, node in nodes.items() if len(nodes) == 1), None)

    async def _deleted_host(self, key: str, value: str) -> tuple[str, HostView] | None:
        """The host of a volume whose label no Node has, if that label identifies a single Node.

        Any other label may stand for a group of Nodes that is empty for now, and the disk may outlive them.
        """
        if not is_node_key(key) and not await self._ask(("key", key), self._holds_node_names, KEEP_LABEL):
            return None
        # A Node that has registered again lacks a CSI driver's labels until the driver runs. Its disks are still there.
        if await self._kube.get(NODES, "", value) is not None:
            return None
        return value, HostView(exists=False)

    async def _holds_node_names(self, key: str) -> bool:
        """Whether some Nodes have this label, and each has its own name as the value."""
        metas = [node["metadata"] for node in await self._kube.select(NODES, "", key)]
        return bool(metas) and all(meta["labels"][key] == meta["name"] for meta in metas)


def host_view(node: Object) -> HostView:
    """From a Node object."""
    conditions: list[Mapping[str, Any]] = (node.get("status") or {}).get("conditions") or []
    ready = next((c for c in conditions if c.get("type") == "Ready"), None)
    spec: Mapping[str, Any] = node.get("spec") or {}
    return HostView(
        ready=ready is None or ready.get("status") == "True",
        since=parse_time(ready.get("lastTransitionTime")) if ready is not None else None,
        cordoned=bool(spec.get("unschedulable")),
        labels=node["metadata"].get("labels") or {},
        taints=tuple(spec.get("taints") or ()),
    )
