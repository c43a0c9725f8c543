"""``raftkv operator --check``: checks from another pod that the operator pods in a namespace are running and ready."""

from __future__ import annotations

import asyncio

import aiohttp

from raftkv_operator.api.types import Object
from raftkv_operator.clients.kube import KubeClient
from raftkv_operator.observe.interfaces import PODS

TIMEOUT_SECONDS = 60.0
_PAUSE_SECONDS = 1.0
_REQUEST_SECONDS = 5.0
_PORT_NAME = "http"


def address(pod: Object) -> str:
    """Returns the ``HOST:PORT`` of a pod's probe endpoint, or an empty string if it has none or is terminating."""
    ports = [
        port
        for container in pod["spec"]["containers"]
        for port in container.get("ports") or ()
        if port.get("name") == _PORT_NAME
    ]
    host = (pod.get("status") or {}).get("podIP") or ""
    if not host or not ports or pod["metadata"].get("deletionTimestamp"):
        return ""
    return f"[{host}]:{ports[0]['containerPort']}" if ":" in host else f"{host}:{ports[0]['containerPort']}"


async def _probe(session: aiohttp.ClientSession, endpoint: str) -> str:
    try:
        async with session.get(f"http://{endpoint}/readyz") as answer:
            text = (await answer.text()).strip()
            return "" if answer.status == 200 else text
    except (aiohttp.ClientError, TimeoutError) as error:
        return str(error) or "timed out"


async def problem(kube: KubeClient, namespace: str, selector: str, timeout_seconds: float = TIMEOUT_SECONDS) -> str:
    """Waits until at least one operator pod exists and all are ready, and then returns an empty string.

    If that does not happen within `timeout_seconds`, returns a description of the problem.
    """
    deadline = asyncio.get_running_loop().time() + timeout_seconds
    timeout = aiohttp.ClientTimeout(total=_REQUEST_SECONDS)
    async with aiohttp.ClientSession(timeout=timeout) as session:
        while True:
            endpoints = {pod["metadata"]["name"]: address(pod) for pod in await kube.select(PODS, namespace, selector)}
            errors = {
                name: await _probe(session, endpoint) if endpoint else "the pod is not running"
                for name, endpoint in endpoints.items()
            }
            problems = "; ".join(f"{name}: {text}" for name, text in errors.items() if text)
            if endpoints and not problems:
                return ""
            if asyncio.get_running_loop().time() > deadline:
                return problems or f"no pod in {namespace} has the labels {selector}"
            await asyncio.sleep(_PAUSE_SECONDS)
