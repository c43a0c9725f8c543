"""Detects whether a cluster's status is out of date.

Only the operator writes the status. If the operator is down, for example because its hosts have failed together with
the members', the status keeps its last values. The operator's Lease and the members' pods reveal that.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from typing import Final

from raftkv_operator.api.types import Object
from raftkv_operator.arguments import LEASE_VARIABLE
from raftkv_operator.clients.lease import DURATION_SECONDS, RETRY_SECONDS
from raftkv_operator.observe.interfaces import DEPLOYMENTS, LEASES, Kube
from raftkv_operator.observe.timestamps import parse_time

OPERATORS: Final = "app.kubernetes.io/name=raftkv-operator"
"""Label selector of the operator's Deployment and pods."""
CONFIRM_SECONDS: Final = 1.5 * RETRY_SECONDS
"""Wait before an expired Lease is read again. A running operator renews it within this time."""


@dataclass(frozen=True, slots=True)
class Operator:
    """One installation of the operator."""

    namespaces: tuple[str, ...]
    """The namespaces that the operator manages. Empty means all namespaces."""
    problem: str
    """The evidence that the operator is down, or empty if it is running."""


async def operators(kube: Kube) -> list[Operator]:
    """Returns the operators installed as a Deployment with a Lease. Raises ``KubeError`` if they cannot be read."""
    found = []
    for deployment in await kube.select(DEPLOYMENTS, "", OPERATORS):
        containers = deployment["spec"]["template"]["spec"]["containers"]
        arguments = [argument for item in containers for argument in item.get("args") or ()]
        variables = [entry for item in containers for entry in item.get("env") or ()]
        leases = [entry.get("value", "") for entry in variables if entry["name"] == LEASE_VARIABLE]
        leases += _flag_values(arguments, "--lease")
        if leases and "/" in leases[-1]:
            found.append(
                Operator(tuple(_flag_values(arguments, "--namespace")), await _lease_problem(kube, leases[-1]))
            )
    return found


def marked(document: Object, installed: Sequence[Operator], pods: Sequence[Object] | None) -> Object:
    """Returns the status document with a ``stale`` field that lists the reasons why the status is out of date.

    ``pods`` is None if the pods could not be read. If the status is stale, the quorum is reported as Unknown, and a
    member counts as ready only if its pod is ready.
    """
    responsible = [item for item in installed if not item.namespaces or document["namespace"] in item.namespaces]
    reasons = [item.problem for item in responsible] if all(item.problem for item in responsible) else []
    ready = {pod["metadata"]["name"].removesuffix("-0") for pod in pods or () if _is_ready(pod)}
    claimed = [item["name"] for item in document["members"] if item["ready"]]
    down = [name for name in claimed if name not in ready] if pods is not None else []
    if down:
        reasons.append(f"it reports members as ready whose pods are not: {', '.join(down)}")
    if not reasons or "phase" not in document:
        return {**document, "stale": []}
    return {
        **document,
        "stale": reasons,
        "quorum": "Unknown",
        "readyReplicas": len(claimed) - len(down),
        "members": [{**item, "ready": False} if item["name"] in down else item for item in document["members"]],
    }


def _is_ready(pod: Object) -> bool:
    conditions = (pod.get("status") or {}).get("conditions") or ()
    return any(item.get("type") == "Ready" and item.get("status") == "True" for item in conditions)


def _flag_values(arguments: Sequence[str], flag: str) -> Iterator[str]:
    for previous, argument in zip(("", *arguments), arguments, strict=False):
        if previous == flag or argument.startswith(f"{flag}="):
            yield argument.removeprefix(f"{flag}=")


async def _lease_problem(kube: Kube, place: str) -> str:
    """Returns a message if no running operator holds the Lease ``NAMESPACE/NAME``, or else an empty string.

    This machine's clock may be ahead of the operator's. An expired Lease therefore counts only if it does not change.
    """
    namespace, _, name = place.partition("/")

    async def read() -> Mapping[str, str]:
        return (await kube.get(LEASES, namespace, name) or {}).get("spec") or {}

    record = await read()
    renewed = parse_time(record.get("renewTime"))
    duration = timedelta(seconds=int(record.get("leaseDurationSeconds") or DURATION_SECONDS))
    if record.get("holderIdentity") and renewed is not None and datetime.now(UTC) < renewed + duration:
        return ""
    await asyncio.sleep(CONFIRM_SECONDS)
    if await read() != record:
        return ""
    state = f"was last renewed at {renewed:%Y-%m-%dT%H:%M:%SZ}" if renewed is not None else "has no holder"
    return f"the operator is not running (its Lease {place} {state}, see kubectl get pods -n {namespace})"
