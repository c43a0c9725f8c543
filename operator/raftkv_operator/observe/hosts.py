"""Observes the hosts of members that are not running, and determines which disks are local to those hosts (J2).

A member is replaced only on evidence about its disk or its host. The evidence comes from the API server: a Node that is
deleted or not ready, and a volume that only one host can use. These objects are read only after a member has been
unready for several seconds, so a healthy cluster and a normal start cause no requests. An object that the operator may
not read is unknown, and is never treated as evidence.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Collection, Mapping
from dataclasses import replace
from datetime import datetime, timedelta
from typing import Any, Final, TypeVar

from raftkv_operator.api.types import Object
from raftkv_operator.observe.affinity import is_node_key, locating_labels, reaches
from raftkv_operator.observe.host_view import HostView
from raftkv_operator.observe.interfaces import NODES, PERSISTENT_VOLUMES, KubeError, KubeReader
from raftkv_operator.observe.state import Observed
from raftkv_operator.observe.timestamps import parse_time

LOOKUP_DELAY: Final = timedelta(seconds=10)
"""How long a member must be unready before its host is read. Most unready members are only starting."""
CACHE_TTL: Final = timedelta(seconds=5)
"""How long the result of a lookup is cached."""
HIBERNATED_CACHE_TTL: Final = timedelta(minutes=2)
"""How long the result is cached for a hibernated cluster, whose hosts are observed permanently."""
CACHE_TTL_ON_ERROR: Final = timedelta(seconds=60)
"""How long a cached result is used while the API server returns errors, so that a brief outage does not discard
evidence."""
LABEL_CACHE_TTL: Final = timedelta(minutes=5)
"""How long to cache whether a label key holds Node names. Determining that lists every Node."""
FORBIDDEN: Final = (401, 403)

V = TypeVar("V")


class Hosts:
    """Looks up and caches the hosts of one cluster's members and the locations of their disks."""

    def __init__(self, kube: KubeReader, clock: Callable[[], datetime]) -> None:
        self._kube = kube
        self._clock = clock
        self._cache: dict[tuple[str, str], tuple[Any, datetime]] = {}
        self._ttl = CACHE_TTL

    async def observe(self, observed: Observed, leave: Collection[str] = (), *, hibernates: bool = False) -> Observed:
        """Returns ``observed`` with ``hosts``, ``disk_hosts`` and ``buffer_hosts`` filled in.

        They cover the members that have been unready for ``LOOKUP_DELAY``, those that run on a host in ``leave``, and
        those whose restart would bypass the disruption budget. While any exist, the hosts in ``leave`` are read too.
        If the cluster ``hibernates``, they also cover the members that have stopped.
        """
        self._ttl = HIBERNATED_CACHE_TTL if hibernates and not observed.pods else CACHE_TTL
        hosts: dict[str, HostView] = {}
        disk_hosts: dict[int, str] = {}
        buffer_hosts: dict[int, str] = {}
        late = _members_to_locate(observed, leave, hibernates=hibernates)
        for number in late:
            pod, workload = observed.pods.get(number), observed.sets.get(number)
            for volume in observed.volumes(number):
                place = await self._cached(("disk", volume), self._disk_host)
                if place is not None:
                    disk_hosts[number], hosts[place[0]] = place
                    break
            place = await self._buffer_host(observed, number)
            if place is not None:
                buffer_hosts[number], hosts[place[0]] = place
            for host in {pod.host if pod is not None else "", workload.host if workload is not None else "", *leave} - {
                ""
            }:
                found = await self._cached(("name", host), self._by_name)
                if found is not None:
                    hosts[host] = found
        if not late:
            self._cache.clear()
            return observed
        placement = replace(observed.placement, hosts=hosts, disk_hosts=disk_hosts, buffer_hosts=buffer_hosts)
        return replace(observed, placement=placement)

    async def _buffer_host(self, observed: Observed, number: int) -> tuple[str, HostView] | None:
        """Returns the host to which a member's buffer claim is local. None if there is none, or the disk is local."""
        disk, workload = observed.claims.get(number), observed.sets.get(number)
        claim = observed.newest_buffer_claim(number, workload.buffers.current) if workload is not None else None
        if claim is None or disk is None or not disk.volume:
            return None
        if await self._cached(("disk", disk.volume), self._disk_host) is not None:
            return None
        return await self._cached(("disk", claim.volume), self._disk_host)

    async def _cached(
        self, key: tuple[str, str], read: Callable[[str], Awaitable[V | None]], ttl: timedelta | None = None
    ) -> V | None:
        """Returns the cached result for ``key`` if it is younger than ``ttl``, and otherwise calls ``read``.

        Returns None if the result is unknown.
        """
        now = self._clock()
        value: V | None
        value, read_at = self._cache.get(key, (None, None))
        age = now - read_at if read_at is not None else None
        if age is not None and timedelta(0) <= age < (ttl or self._ttl):
            return value
        try:
            value = await read(key[1])
        except KubeError as error:
            if error.code not in FORBIDDEN and age is not None and timedelta(0) <= age < CACHE_TTL_ON_ERROR:
                return value
            value = None
        self._cache[key] = (value, now)
        return value

    async def _by_name(self, host: str) -> HostView | None:
        node = await self._kube.get(NODES, "", host)
        return host_view(node) if node is not None else HostView(exists=False)

    async def _volume(self, name: str) -> Object | None:
        return await self._kube.get(PERSISTENT_VOLUMES, "", name)

    async def _disk_host(self, volume_name: str) -> tuple[str, HostView] | None:
        """Returns the name and state of the only host that can use a volume.

        Returns None if several hosts can use it, or if its location is unknown.
        """
        volume = await self._cached(("volume", volume_name), self._volume)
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
        """Returns the deleted host of a volume whose locating label no Node has, or None if the host may still exist.

        The host counts as deleted only if the label identifies a single Node. Any other label may select a group of
        Nodes that is temporarily empty, and the disk may outlive those Nodes.
        """
        if not is_node_key(key) and not await self._cached(("key", key), self._holds_node_names, LABEL_CACHE_TTL):
            return None
        # A Node that has registered again lacks a CSI driver's labels until the driver runs. Its disks are still there.
        if await self._kube.get(NODES, "", value) is not None:
            return None
        return value, HostView(exists=False)

    async def _holds_node_names(self, key: str) -> bool:
        """Returns whether some Nodes have this label, and each of them has its own name as the value."""
        metas = [node["metadata"] for node in await self._kube.select(NODES, "", key)]
        return bool(metas) and all(meta["labels"][key] == meta["name"] for meta in metas)


def _members_to_locate(observed: Observed, leave: Collection[str], *, hibernates: bool) -> list[int]:
    to_leave = {number for number, pod in observed.pods.items() if pod.host in leave}
    doubts_readiness = observed.is_cut_off  # a pod can stay ready on a lost host
    return [
        e.number
        for e in (observed.cluster_identity.members if observed.cluster_identity else ())
        if observed.unready_for(e.number) >= LOOKUP_DELAY
        or e.number in to_leave
        or doubts_readiness
        or (hibernates and e.number not in observed.pods)
        or _awaits_restart_despite_budget(observed, e.number)
    ]


def _awaits_restart_despite_budget(observed: Observed, number: int) -> bool:
    pod, workload, budget = observed.pods.get(number), observed.sets.get(number), observed.objects.evictions
    blocked = budget is not None and not budget.max_unavailable
    return blocked and pod is not None and workload is not None and workload.template.outdates(pod.template)


def host_view(node: Object) -> HostView:
    """Builds a ``HostView`` from a Node object."""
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
