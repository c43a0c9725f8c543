"""Derives the endpoints of a Service from pods, because Kubernetes refuses to store endpoints on loopback.

None of the functions has side effects.
"""

from __future__ import annotations

from collections.abc import Iterable

from raftkv_playground.objects import Object, deleting, labels_of, pod_finished, pod_ready, status_of


def ready_pods(service: Object, pods: Iterable[Object]) -> list[Object]:
    """Returns the pods that receive the Service's traffic and that its DNS records name, by Kubernetes' rules."""
    selector = service["spec"].get("selector")
    if not selector:
        return []
    found = []
    for pod in pods:
        in_namespace = pod["metadata"]["namespace"] == service["metadata"]["namespace"]
        is_selected = in_namespace and selector.items() <= labels_of(pod).items()
        has_address = status_of(pod).get("podIP") and not pod_finished(pod)
        is_ready = service["spec"].get("publishNotReadyAddresses") or (pod_ready(pod) and not deleting(pod))
        if is_selected and has_address and is_ready:
            found.append(pod)
    return found


def target_port(port: Object, pod: Object) -> int | None:
    """Resolves a Service port's targetPort for a pod. Returns None if the pod has no TCP port with that name."""
    target = port.get("targetPort") or port["port"]
    if isinstance(target, int):
        return target
    for container in pod["spec"]["containers"]:
        for entry in container.get("ports") or []:
            if entry.get("name") == target and entry.get("protocol", "TCP") == "TCP":
                return int(entry["containerPort"])
    return None


def hostname(service: Object, pod: Object) -> str | None:
    """Returns the pod's own DNS label below the Service's name, or None if it has none."""
    return pod["spec"].get("hostname") if pod["spec"].get("subdomain") == service["metadata"]["name"] else None
