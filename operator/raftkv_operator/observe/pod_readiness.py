"""Explains an unready pod for which neither the member nor Kubernetes reports an error.

Only the diagnosis reads these explanations. An injected container is no evidence about a member's data (J1).
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from datetime import datetime
from typing import Any, Final

from raftkv_operator.api import constants
from raftkv_operator.api.types import Object
from raftkv_operator.observe.containers import MEMBER_CONTAINER, container_status, last_line
from raftkv_operator.observe.timestamps import parse_time

_OWN_CONTAINERS: Final = (MEMBER_CONTAINER, constants.PREPARE)
_CONDITIONS: Final = ("PodScheduled", "Initialized", "Ready")
"""The conditions of a pod, in the order in which they become true."""


@dataclass(frozen=True, slots=True)
class Readiness:
    """The parts of a pod's status that do not concern the member's own process."""

    summary: str = ""
    """The state of the pod in Kubernetes' words."""
    injected_problem: str = ""
    """How an injected container or readiness gate keeps the pod unready. Empty if none does."""
    sidecar_restarted_at: datetime | None = None
    """The last start of an injected container that has exited before. A crash loop can be ready for a moment."""


def read_readiness(pod: Object) -> Readiness:
    """Reads a member's pod."""
    spec = pod.get("spec") or {}
    containers = (*(spec.get("initContainers") or ()), *(spec.get("containers") or ()))
    injected = [container_status(pod, item["name"]) for item in containers if item["name"] not in _OWN_CONTAINERS]
    restarted_at = max(filter(None, map(_restarted_at, injected)), default=None)
    if "deletionTimestamp" in pod["metadata"]:
        finalizers = ", ".join(pod["metadata"].get("finalizers") or ("none",))
        return Readiness(f"Terminating (finalizers: {finalizers})")
    if _condition(pod, "Ready").get("status") == "True":
        return Readiness(sidecar_restarted_at=restarted_at)
    return Readiness(_summary(pod), _injected_problem(pod), restarted_at)


def _condition(pod: Object, kind: str) -> Mapping[str, Any]:
    conditions = (pod.get("status") or {}).get("conditions") or ()
    return next((condition for condition in conditions if condition.get("type") == kind), {})


def _summary(pod: Object) -> str:
    spec = pod.get("spec") or {}
    if not spec.get("nodeName"):
        return f"Pending ({spec.get('schedulerName') or 'the scheduler'} has assigned no node)"
    waiting = (container_status(pod, MEMBER_CONTAINER).get("state") or {}).get("waiting") or {}
    state: str = waiting.get("reason") or (pod.get("status") or {}).get("phase") or "Pending"
    for kind in _CONDITIONS:
        condition = _condition(pod, kind)
        if condition.get("status") == "False" and condition.get("message"):
            return f"{state} ({last_line(condition['message'])})"
    return state


def _injected_problem(pod: Object) -> str:
    spec = pod.get("spec") or {}
    for container in (*(spec.get("initContainers") or ()), *(spec.get("containers") or ())):
        name = container["name"]
        if name in _OWN_CONTAINERS:
            continue
        is_sidecar = container in spec["containers"] or container.get("restartPolicy") == "Always"
        if problem := _container_problem(container_status(pod, name), is_sidecar=is_sidecar):
            kind = "sidecar" if is_sidecar else "init container"
            return f"the injected {kind} {name} {problem}"
    if _condition(pod, "Ready").get("reason") == "ReadinessGatesNotReady":
        return "an injected readiness gate is closed"
    return ""


def _container_problem(status: Mapping[str, Any], *, is_sidecar: bool) -> str:
    """Returns what is wrong with a container. Empty if it works, has completed, or has not been started yet."""
    state = status.get("state") or {}
    if "running" in state:
        if not is_sidecar:
            return "has not finished"
        return "is not ready" if status.get("ready") is False else ""
    terminated = state.get("terminated") or (status.get("lastState") or {}).get("terminated")
    if not terminated:
        return ""
    code = terminated.get("exitCode", 0)
    if code == 0 and not is_sidecar:
        return ""
    cause = last_line(terminated.get("message") or "") or terminated.get("reason")
    return f"exited with code {code} ({cause})" if cause else f"exited with code {code}"


def _restarted_at(status: Mapping[str, Any]) -> datetime | None:
    if not status.get("restartCount"):
        return None
    states = (*(status.get("state") or {}).values(), *(status.get("lastState") or {}).values())
    return max(filter(None, (parse_time(state.get("startedAt")) for state in states)), default=None)
