"""Kubernetes API access with the caller's permissions, using the same kubeconfig as kubectl."""

from __future__ import annotations

import ipaddress
import json
import os
from collections.abc import AsyncIterator, Mapping
from pathlib import Path
from typing import Final
from urllib.parse import quote, urlencode, urlsplit

import aiohttp

from raftkv_operator.api import constants
from raftkv_operator.api.types import Object
from raftkv_operator.clients import api_connection, kube
from raftkv_operator.observe.interfaces import CLUSTERS, EVENTS, PODS, KubeError

MANAGER: Final = "kubectl-raftkv"
METRICS_TIMEOUT_SECONDS: Final = 4.0
"""Timeout for a member's metrics. A member that does not respond in time is omitted."""
LOG_SECONDS: Final = 120.0
_LOOPBACK_REFUSAL: Final = "address not allowed"
"""The API server's message when it is asked to proxy to a loopback address."""


class ApiClient(kube.KubeClient):
    """The operator's API client, extended with calls that only the plugin needs, such as logs and member metrics."""

    agent = MANAGER

    async def edit(self, cluster: Object, patch: Object, *, dry_run: bool) -> Object:
        """Applies a merge patch to the custom resource. With `dry_run`, the API server only validates the patch.

        The patch includes the UID, so it cannot apply to a re-created resource with the same name.
        """
        meta = cluster["metadata"]
        query = {"fieldManager": MANAGER, **({"dryRun": "All"} if dry_run else {})}
        path = f"{_namespace(f'/apis/{constants.API_VERSION}', meta['namespace'])}/{constants.PLURAL}/{meta['name']}"
        body = {**patch, "metadata": {**patch.get("metadata", {}), "uid": meta["uid"]}}
        return await self._request("PATCH", CLUSTERS, f"{path}?{urlencode(query)}", body, kube.MERGE)

    async def events(self, namespace: str, uid: str) -> list[Object]:
        """Returns the Events about the object with the given UID."""
        query = urlencode({"fieldSelector": f"involvedObject.uid={uid}", "limit": str(kube.LIST_PAGE_OBJECTS)})
        response = await self._request("GET", EVENTS, f"{_namespace('/api/v1', namespace)}/events?{query}")
        return list(response.get("items") or ())

    async def server_version(self) -> str:
        """Returns the API server's version."""
        return str((await self._request("GET", CLUSTERS, "/version")).get("gitVersion", ""))

    async def metrics(self, namespace: str, pod: str) -> str:
        """Returns a member's metrics through the API server's pod proxy, because users can rarely reach pods
        directly."""
        path = f"{_pod(namespace, f'{pod}:{constants.METRICS_PORT}')}/proxy/metrics"
        timeout = aiohttp.ClientTimeout(total=METRICS_TIMEOUT_SECONDS)
        try:
            return (await _read(await self._open(path, timeout))).decode(errors="replace")
        except KubeError as error:
            if _LOOPBACK_REFUSAL in str(error) and (address := await self._local_address(namespace, pod)):
                return await _get_directly(f"http://{address}:{constants.METRICS_PORT}/metrics", timeout)
            raise

    async def _local_address(self, namespace: str, pod: str) -> str | None:
        """Returns the pod's address if both the API server and the pod run on this machine, as in the playground."""
        if not _is_loopback(urlsplit(self.connection.server).hostname):
            return None
        address = ((await self.get(PODS, namespace, pod) or {}).get("status") or {}).get("podIP")
        return str(address) if _is_loopback(address) else None

    async def log(
        self, namespace: str, pod: str, query: Mapping[str, str], *, follow: bool = False
    ) -> AsyncIterator[bytes]:
        """Yields the lines of the member container's log in a pod."""
        wanted = {"container": "node", **query, **({"follow": "true"} if follow else {})}
        timeout = aiohttp.ClientTimeout(total=None if follow else LOG_SECONDS, sock_connect=LOG_SECONDS)
        response = await self._open(f"{_pod(namespace, pod)}/log?{urlencode(wanted)}", timeout)
        try:
            async for line in response.content:
                yield line
        except (aiohttp.ClientError, TimeoutError, OSError, ValueError) as error:  # ValueError: a line is too long
            raise KubeError(0, "Unreachable", f"{pod}: {str(error) or type(error).__name__}") from error

    async def _open(self, path: str, timeout: aiohttp.ClientTimeout) -> aiohttp.ClientResponse:
        headers = {"Accept": "*/*", "User-Agent": self.agent}
        try:
            response = await self._send("GET", path, headers, timeout)
        except (aiohttp.ClientError, TimeoutError, OSError) as error:
            raise KubeError(0, "Unreachable", f"GET {path}: {str(error) or type(error).__name__}") from error
        if response.status >= 300:
            raise KubeError(response.status, response.reason or "", _error_message(await _read(response)))
        return response


def _is_loopback(address: str | None) -> bool:
    try:
        return ipaddress.IPv4Address(address).is_loopback
    except ValueError:
        return False


async def _get_directly(url: str, timeout: aiohttp.ClientTimeout) -> str:
    """Fetches a page without the API server's credentials."""
    try:
        async with aiohttp.request("GET", url, timeout=timeout, allow_redirects=False, raise_for_status=True) as page:
            return (await page.read()).decode(errors="replace")
    except (aiohttp.ClientError, TimeoutError, OSError) as error:
        raise KubeError(0, "Unreachable", f"GET {url}: {str(error) or type(error).__name__}") from error


async def _read(response: aiohttp.ClientResponse) -> bytes:
    try:
        return await response.read()
    except (aiohttp.ClientError, TimeoutError, OSError) as error:
        raise KubeError(0, "Unreachable", str(error) or type(error).__name__) from error


def _error_message(raw: bytes) -> str:
    """Extracts the error message from a response body.

    The API server returns a ``Status`` object, but a proxy in front of it may return any text.
    """
    try:
        return str(json.loads(raw)["message"])
    except (ValueError, LookupError, TypeError):
        return " ".join(raw[:200].decode(errors="replace").split())


def _namespace(group: str, namespace: str) -> str:
    return f"{group}/namespaces/{quote(namespace, safe='')}"


def _pod(namespace: str, name: str) -> str:
    return f"{_namespace('/api/v1', namespace)}/pods/{quote(name, safe=':')}"


async def connect(kubeconfig: str | None, context: str | None) -> tuple[ApiClient, str]:
    """Returns an API client and the namespace of the kubeconfig context.

    Unlike in the operator, a kubeconfig takes precedence over the in-cluster configuration when running in a pod.
    """
    named = kubeconfig or os.environ.get("KUBECONFIG") or None
    if named is None and (home := Path(api_connection.HOME_CONFIG).expanduser()).is_file():
        named = str(home)
    client = await ApiClient.connect(named, context)
    if named is None:
        return client, "default"
    contexts, current = api_connection.config.list_kube_config_contexts(named)
    chosen = next((entry for entry in contexts if entry["name"] == context), current)
    return client, str(chosen["context"].get("namespace") or "default")
