"""Sends prepared write requests to the Kubernetes API."""

from __future__ import annotations

from raftkv_operator.observe.interfaces import Kube
from raftkv_operator.resources.writes import Create, Delete, Patch, Replace, Write


async def send(kube: Kube, namespace: str, write: Write) -> None:
    """Sends one request. Raises ``KubeError`` on failure."""
    match write:
        case Create(resource, body):
            await kube.create(resource, namespace, body)
        case Replace(resource, body):
            await kube.replace(resource, namespace, body["metadata"]["name"], body)
        case Patch(resource, name, body):
            await kube.merge(resource, namespace, name, body)
        case Delete(resource, name, uid, version):
            await kube.delete(resource, namespace, name, uid, version)
