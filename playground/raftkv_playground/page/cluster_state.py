"""Collects the observed state of a cluster from its custom resource, its pods and each member's metrics."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from dataclasses import asdict, dataclass
from typing import Any

import aiohttp
from prometheus_client.parser import text_string_to_metric_families

from raftkv_playground import client as api
from raftkv_playground.addresses import host_port
from raftkv_playground.client import ApiClient, Resource
from raftkv_playground.objects import condition_true, labels_of, status_of

CLUSTERS = Resource("raftkv.dev", "v1alpha1", "raftkvclusters", "RaftKVCluster")
CLUSTER_LABEL = "raftkv.dev/cluster"
CLIENT_PORT = 2379
METRICS_PORT = 2381
REQUEST_TIMEOUT_SECONDS = 0.5
_GAUGES = {
    "adr_ring_size_bytes": "ring_size_bytes",
    "adr_ring_used_bytes": "ring_used_bytes",
    "etcd_server_is_leader": "leads",
}


@dataclass(slots=True)
class Member:
    """The observed state of one member's pod."""

    pod: str
    node: str
    process: int
    """PID of the member's process, or 0 if it is not running."""
    ready: bool
    has_log_buffer: bool
    """Read from the pod, because a member reports its log buffer only after it has started."""
    role: str = ""
    leads: float = 0
    ring_size_bytes: float = 0
    ring_used_bytes: float = 0


@dataclass(slots=True)
class Cluster:
    """The observed state of a cluster. ``address`` is its client endpoint."""

    uid: str
    namespace: str
    name: str
    message: str
    address: str
    members: list[Member]

    def to_json(self) -> dict[str, Any]:
        """Returns the state as a JSON-serializable dict for the dashboard."""
        return asdict(self)


def _member(pod: Mapping[str, Any]) -> Member:
    containers = status_of(pod).get("containerStatuses") or [{}]
    running = "running" in (containers[0].get("state") or {})
    process = str(containers[0].get("containerID") or "").removeprefix("process://")
    return Member(
        pod["metadata"]["name"],
        pod["spec"].get("nodeName", ""),
        int(process) if running and process.isdigit() else 0,
        condition_true(pod, "Ready"),
        any(word.startswith("--adr-path") for word in pod["spec"]["containers"][0].get("args", ())),
    )


async def _scrape(session: aiohttp.ClientSession, member: Member, address: str) -> None:
    """Scrapes the member's metrics into ``member``. Leaves it unchanged if the member does not respond."""
    try:
        async with session.get(f"http://{host_port(address, METRICS_PORT)}/metrics") as response:
            text = await response.text()
    except (aiohttp.ClientError, TimeoutError):
        return
    for family in text_string_to_metric_families(text):
        for sample in family.samples:
            if sample.name in _GAUGES:
                setattr(member, _GAUGES[sample.name], sample.value)
            elif sample.name == "raftkv_role" and sample.value:
                member.role = sample.labels["role"]


async def observe(client: ApiClient, session: aiohttp.ClientSession) -> Cluster | None:
    """Returns the state of the oldest RaftKVCluster, or None if there is no cluster. Raises ApiError."""
    clusters, _ = await client.list(CLUSTERS)
    if not clusters:
        return None
    first = min(clusters, key=lambda item: (item["metadata"]["creationTimestamp"], item["metadata"]["name"]))
    namespace, name = first["metadata"]["namespace"], first["metadata"]["name"]
    pods, _ = await client.list(api.PODS, namespace)
    pods = sorted(
        (p for p in pods if labels_of(p).get(CLUSTER_LABEL) == name), key=lambda p: str(p["metadata"]["name"])
    )
    members = [_member(pod) for pod in pods]
    scrapes = (
        _scrape(session, member, str(status_of(pod)["podIP"]))
        for member, pod in zip(members, pods, strict=True)
        if member.process and status_of(pod).get("podIP")
    )
    await asyncio.gather(*scrapes)
    services, _ = await client.list(api.SERVICES, namespace)
    address = next((s["spec"].get("clusterIP", "") for s in services if s["metadata"]["name"] == name), "")
    message = str(status_of(first).get("message") or "")
    return Cluster(
        first["metadata"]["uid"], namespace, name, message, host_port(address, CLIENT_PORT) if address else "", members
    )
