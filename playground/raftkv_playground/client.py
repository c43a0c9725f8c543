"""A small asyncio Kubernetes API client for the playground's components.

Objects are plain ``dict`` values, as returned by the API.

Theory of operation
-------------------
``ApiClient`` sends one request per call. It does not retry, because only the caller knows whether a retry is safe. An
error response raises ``ApiError`` with the code, reason and message of the Status. A transport failure (connection
refused, reset or timeout) raises ``ApiError`` with code 0 and reason ``Unreachable``, so a control loop needs only one
``except`` clause.

``Informer`` maintains a cache of one resource. It lists the objects and then watches from the list's resourceVersion.
When a watch ends, the informer resumes from the last resourceVersion. After 410 Gone (the history was compacted), it
lists again and delivers the differences from the cache as ordinary events. Events are delivered in order and always
include an object's latest state, but intermediate states may be skipped. Failures are retried with a bounded, jittered
backoff. Handlers run synchronously on the event loop, so they should only enqueue work.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import logging
import random
import ssl
from collections.abc import AsyncIterator, Callable, Sequence
from dataclasses import dataclass
from pathlib import Path
from types import TracebackType
from typing import Any, Literal, Self
from urllib.parse import quote

import aiohttp
import yaml

log = logging.getLogger(__name__)

Object = dict[str, Any]
EventType = Literal["ADDED", "MODIFIED", "DELETED"]
PatchType = Literal["merge", "json", "strategic", "apply"]
Handler = Callable[[EventType, Object], None]

REQUEST_TIMEOUT_SECONDS = 30.0
"""Timeout for requests other than watches and followed logs. A request that exceeds it fails as ``Unreachable``."""
WATCH_TIMEOUT_SECONDS = 300
"""Duration that the client requests for each watch. An informer reconnects when it elapses."""
WATCH_SILENCE_SECONDS = 330.0
"""A watch that receives no data, not even a bookmark, for this long is closed and reconnected."""
BACKOFF_FIRST_SECONDS = 0.1
BACKOFF_LIMIT_SECONDS = 5.0
LIST_PAGE_OBJECTS = 500
"""Page size of list requests. The client follows ``continue`` tokens until it has read all objects."""
LINE_LIMIT_BYTES = 16 << 20
"""Maximum size of a watch event. A larger event terminates the watch with an error."""

_PATCH_CONTENT_TYPE: dict[str, str] = {
    "merge": "application/merge-patch+json",
    "json": "application/json-patch+json",
    "strategic": "application/strategic-merge-patch+json",
    "apply": "application/apply-patch+yaml",
}


@dataclass(frozen=True, slots=True)
class Resource:
    """Identifies an API resource, for example ``Resource("apps", "v1", "statefulsets", "StatefulSet")``."""

    group: str
    version: str
    plural: str
    kind: str
    namespaced: bool = True

    @property
    def api_version(self) -> str:
        """The ``apiVersion`` of this resource's objects: ``v1`` or ``group/version``."""
        return f"{self.group}/{self.version}" if self.group else self.version

    def path(self, namespace: str | None = None, name: str | None = None, subresource: str | None = None) -> str:
        """Returns the URL path of the collection (in one or all namespaces), of an object, or of its subresource."""
        parts = ["/apis", self.group, self.version] if self.group else ["/api", self.version]
        if namespace and self.namespaced:
            parts += ["namespaces", quote(namespace, safe="")]
        parts.append(self.plural)
        if name is not None:
            parts.append(quote(name, safe=""))
        if subresource:
            parts.append(subresource)
        return "/".join(parts)


NAMESPACES = Resource("", "v1", "namespaces", "Namespace", False)
NODES = Resource("", "v1", "nodes", "Node", False)
PODS = Resource("", "v1", "pods", "Pod")
SERVICES = Resource("", "v1", "services", "Service")
CONFIG_MAPS = Resource("", "v1", "configmaps", "ConfigMap")
SECRETS = Resource("", "v1", "secrets", "Secret")
EVENTS = Resource("", "v1", "events", "Event")
SERVICE_ACCOUNTS = Resource("", "v1", "serviceaccounts", "ServiceAccount")
PERSISTENT_VOLUMES = Resource("", "v1", "persistentvolumes", "PersistentVolume", False)
PERSISTENT_VOLUME_CLAIMS = Resource("", "v1", "persistentvolumeclaims", "PersistentVolumeClaim")
LEASES = Resource("coordination.k8s.io", "v1", "leases", "Lease")
STORAGE_CLASSES = Resource("storage.k8s.io", "v1", "storageclasses", "StorageClass", False)
CSI_DRIVERS = Resource("storage.k8s.io", "v1", "csidrivers", "CSIDriver", False)
CUSTOM_RESOURCE_DEFINITIONS = Resource(
    "apiextensions.k8s.io", "v1", "customresourcedefinitions", "CustomResourceDefinition", False
)


class ApiError(Exception):
    """A failed API request.

    ``code`` is the HTTP status, or 0 if no response was received. ``reason`` is the machine-readable reason of the
    Status (``NotFound``, ``AlreadyExists``, ``Conflict``, ``Invalid``, ``Forbidden``, ``Expired``, ...), or
    ``Unreachable`` for code 0. ``message`` is the human-readable description. ``status`` is the complete Status object,
    if the response contained one.
    """

    def __init__(self, code: int, reason: str, message: str, status: Object | None = None) -> None:
        super().__init__(f"{code} {reason}: {message}")
        self.code = code
        self.reason = reason
        self.message = message
        self.status = status or {}

    @property
    def not_found(self) -> bool:
        return self.code == 404

    @property
    def already_exists(self) -> bool:
        return self.code == 409 and self.reason == "AlreadyExists"

    @property
    def conflict(self) -> bool:
        """True for a stale resourceVersion or a failed precondition. The caller should reread and reevaluate."""
        return self.code == 409 and self.reason == "Conflict"

    @property
    def gone(self) -> bool:
        """True if the requested resourceVersion is too old to watch or list from. The caller must list again."""
        return self.code == 410


@dataclass(frozen=True, slots=True)
class WatchEvent:
    """An event in a watch stream. ``type`` is ``ADDED``, ``MODIFIED``, ``DELETED`` or ``BOOKMARK``."""

    type: str
    object: Object

    @property
    def resource_version(self) -> str:
        return str(self.object["metadata"]["resourceVersion"])


def error_of(code: int, body: bytes) -> ApiError:
    """Converts an error response to an ``ApiError``. A body that is not a Status is used as the message."""
    try:
        status = json.loads(body)
    except ValueError:
        status = None
    if isinstance(status, dict) and status.get("kind") == "Status":
        reason = str(status.get("reason", "Unknown"))
        return ApiError(int(status.get("code", code)), reason, str(status.get("message", "")), status)
    return ApiError(code, "Unknown", body.decode(errors="replace").strip())


class ApiClient:
    """Client for one API server and one identity. Use it with ``async with``, or call ``close()``.

    ``base_url`` is, for example, ``https://127.0.0.1:6443``. ``ca_file`` is the CA certificate that verifies the
    server. If it is ``None``, the system's trust store is used. ``field_manager`` is this client's name in
    managedFields.
    """

    def __init__(
        self,
        base_url: str,
        token: str | None = None,
        ca_file: str | Path | None = None,
        *,
        field_manager: str | None = None,
        user_agent: str = "raftkv-playground",
    ) -> None:
        self.base_url = base_url.rstrip("/")
        self.field_manager = field_manager
        self._headers = {"Accept": "application/json", "User-Agent": user_agent}
        if token:
            self._headers["Authorization"] = f"Bearer {token}"
        self._tls: ssl.SSLContext | bool = True
        if self.base_url.startswith("https"):
            self._tls = ssl.create_default_context(cafile=str(ca_file) if ca_file else None)
        self._session: aiohttp.ClientSession | None = None

    @classmethod
    def from_kubeconfig(cls, path: str | Path, *, field_manager: str | None = None) -> ApiClient:
        """Creates a client from the server, CA (file or inline) and token of a kubeconfig's current context.

        Client certificates are not supported.
        """
        config = yaml.safe_load(Path(path).read_text())
        by_name = {kind: {e["name"]: e[kind[:-1]] for e in config.get(kind, [])} for kind in ("clusters", "users")}
        context = next(c["context"] for c in config["contexts"] if c["name"] == config["current-context"])
        cluster, user = by_name["clusters"][context["cluster"]], by_name["users"][context["user"]]
        client = cls(
            cluster["server"], user.get("token"), cluster.get("certificate-authority"), field_manager=field_manager
        )
        if data := cluster.get("certificate-authority-data"):
            import base64

            client._tls = ssl.create_default_context(cadata=base64.b64decode(data).decode())
        return client

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, value: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self.close()

    async def close(self) -> None:
        if self._session is not None:
            await self._session.close()
            self._session = None

    def _open(self) -> aiohttp.ClientSession:
        if self._session is None:
            # Connections are unlimited because each watch holds one. With a limit, watches could starve requests.
            self._session = aiohttp.ClientSession(
                headers=self._headers,
                connector=aiohttp.TCPConnector(limit=0, ssl=self._tls),
                timeout=aiohttp.ClientTimeout(total=REQUEST_TIMEOUT_SECONDS),
                read_bufsize=1 << 20,
            )
        return self._session

    async def request(
        self,
        method: str,
        path: str,
        *,
        query: dict[str, str] | None = None,
        body: Any = None,
        content_type: str = "application/json",
    ) -> Any:
        """Sends a request and returns the decoded JSON, or a ``str`` for other content. Raises ``ApiError``."""
        data = None if body is None else json.dumps(body).encode()
        headers = {"Content-Type": content_type} if data is not None else {}
        try:
            async with self._open().request(
                method, self.base_url + path, params=query or None, data=data, headers=headers
            ) as response:
                raw = await response.read()
                if response.status >= 400:
                    raise error_of(response.status, raw)
                if "json" in response.headers.get("Content-Type", ""):
                    return json.loads(raw)
                return raw.decode(errors="replace")
        except (aiohttp.ClientError, TimeoutError, OSError) as error:
            raise ApiError(0, "Unreachable", f"{method} {path}: {str(error) or type(error).__name__}") from error

    def _write_query(self, manager: str | None = None) -> dict[str, str]:
        name = manager or self.field_manager
        return {"fieldManager": name} if name else {}

    async def get(
        self, resource: Resource, name: str, namespace: str | None = None, *, subresource: str | None = None
    ) -> Object:
        """Returns one object. Raises ``ApiError`` with ``not_found`` set if it does not exist."""
        response: Object = await self.request("GET", resource.path(namespace, name, subresource))
        return response

    async def list(
        self,
        resource: Resource,
        namespace: str | None = None,
        label_selector: str | None = None,
        field_selector: str | None = None,
    ) -> tuple[list[Object], str]:
        """Returns the matching objects in one or all namespaces, and the resourceVersion to watch from.

        Every item has ``apiVersion`` and ``kind``, even if the list response omits them.
        """
        query = {"limit": str(LIST_PAGE_OBJECTS)}
        query |= {"labelSelector": label_selector} if label_selector else {}
        query |= {"fieldSelector": field_selector} if field_selector else {}
        items: list[Object] = []
        while True:
            page = await self.request("GET", resource.path(namespace), query=query)
            for item in page.get("items") or []:
                items.append({"apiVersion": resource.api_version, "kind": resource.kind, **item})
            metadata = page["metadata"]
            if not metadata.get("continue"):
                return items, str(metadata["resourceVersion"])
            query["continue"] = metadata["continue"]

    async def create(
        self,
        resource: Resource,
        body: Object,
        namespace: str | None = None,
        *,
        name: str | None = None,
        subresource: str | None = None,
    ) -> Object:
        """Creates an object, or posts to a subresource, such as ``token``, of the object ``name``.

        ``apiVersion`` and ``kind`` are filled in for a new object. Raises ``ApiError`` with ``already_exists`` set if
        the name is in use.
        """
        if subresource is None:
            body = {"apiVersion": resource.api_version, "kind": resource.kind, **body}
        response: Object = await self.request(
            "POST", resource.path(namespace, name, subresource), query=self._write_query(), body=body
        )
        return response

    async def replace(
        self,
        resource: Resource,
        body: Object,
        namespace: str | None = None,
        *,
        subresource: str | None = None,
    ) -> Object:
        """Replaces the object that ``body`` names, using PUT.

        Raises ``ApiError`` with ``conflict`` set if ``metadata.resourceVersion`` is stale.
        """
        metadata = body["metadata"]
        body = {"apiVersion": resource.api_version, "kind": resource.kind, **body}
        response: Object = await self.request(
            "PUT",
            resource.path(namespace or metadata.get("namespace"), metadata["name"], subresource),
            query=self._write_query(),
            body=body,
        )
        return response

    async def patch(
        self,
        resource: Resource,
        name: str,
        namespace: str | None,
        patch: Object | Sequence[Object],
        type: PatchType = "merge",
        *,
        subresource: str | None = None,
        field_manager: str | None = None,
        force: bool = False,
    ) -> Object:
        """Patches an object.

        ``type="apply"`` selects server-side apply, which requires a field manager. With ``force``, the apply takes
        ownership of conflicting fields. A failed ``test`` in a JSON patch raises ``ApiError`` with code 422.
        """
        query = self._write_query(field_manager)
        if type == "apply" and force:
            query["force"] = "true"
        response: Object = await self.request(
            "PATCH",
            resource.path(namespace, name, subresource),
            query=query,
            body=patch,
            content_type=_PATCH_CONTENT_TYPE[type],
        )
        return response

    async def delete(
        self,
        resource: Resource,
        name: str,
        namespace: str | None = None,
        *,
        uid: str | None = None,
        grace: int | None = None,
        resource_version: str | None = None,
    ) -> Object:
        """Requests deletion of an object. Returns a Status, or the object if finalizers or a grace period keep it.

        ``uid`` and ``resource_version`` are preconditions. A mismatch raises ``ApiError`` with ``conflict`` set.
        ``grace`` is the grace period in seconds. A value of 0 removes a pod immediately.
        """
        options: Object = {"apiVersion": "v1", "kind": "DeleteOptions"}
        preconditions = {"uid": uid} if uid else {}
        preconditions |= {"resourceVersion": resource_version} if resource_version else {}
        if preconditions:
            options["preconditions"] = preconditions
        if grace is not None:
            options["gracePeriodSeconds"] = grace
        response: Object = await self.request("DELETE", resource.path(namespace, name), body=options)
        return response

    async def watch(
        self,
        resource: Resource,
        namespace: str | None = None,
        *,
        resource_version: str,
        label_selector: str | None = None,
        field_selector: str | None = None,
        timeout_seconds: int = WATCH_TIMEOUT_SECONDS,
    ) -> AsyncIterator[WatchEvent]:
        """Yields the events after ``resource_version``, including bookmarks, until the server closes the stream.

        Raises ``ApiError``. If ``gone`` is set, the caller must list again. Code 0 means that the connection failed.
        """
        query = {
            "watch": "true",
            "allowWatchBookmarks": "true",
            "resourceVersion": resource_version,
            "timeoutSeconds": str(timeout_seconds),
        }
        query |= {"labelSelector": label_selector} if label_selector else {}
        query |= {"fieldSelector": field_selector} if field_selector else {}
        timeout = aiohttp.ClientTimeout(total=None, sock_connect=10, sock_read=WATCH_SILENCE_SECONDS)
        path = resource.path(namespace)
        try:
            async with self._open().get(self.base_url + path, params=query, timeout=timeout) as response:
                if response.status >= 400:
                    raise error_of(response.status, await response.read())
                async for line in _lines(response.content):
                    event = json.loads(line)
                    if event["type"] == "ERROR":
                        raise error_of(500, json.dumps(event["object"]).encode())
                    yield WatchEvent(event["type"], event["object"])
        except (aiohttp.ClientError, TimeoutError, OSError, json.JSONDecodeError) as error:
            raise ApiError(0, "Unreachable", f"watch {path}: {str(error) or type(error).__name__}") from error

    async def wait_ready(self, timeout_seconds: float = 30.0) -> None:
        """Waits until ``/readyz`` succeeds. Raises the last ``ApiError`` after ``timeout_seconds``."""
        deadline = asyncio.get_running_loop().time() + timeout_seconds
        while True:
            try:
                await self.request("GET", "/readyz")
                return
            except ApiError:
                if asyncio.get_running_loop().time() > deadline:
                    raise
            await asyncio.sleep(0.1)


async def _lines(stream: aiohttp.StreamReader) -> AsyncIterator[bytes]:
    """Yields the lines of a stream, each at most ``LINE_LIMIT_BYTES`` long. The limit of ``readline`` is too low."""
    pending = bytearray()
    async for chunk in stream.iter_any():
        pending += chunk
        *lines, rest = pending.split(b"\n")
        for line in lines:
            if line:
                yield bytes(line)
        pending = rest
        if len(pending) > LINE_LIMIT_BYTES:
            raise ApiError(0, "TooLarge", f"a watch event is longer than {LINE_LIMIT_BYTES} bytes")


class Backoff:
    """Exponential backoff from ``first`` to ``limit`` seconds, with jitter so that retry loops do not synchronize."""

    def __init__(self, first: float = BACKOFF_FIRST_SECONDS, limit: float = BACKOFF_LIMIT_SECONDS) -> None:
        self._first, self._limit, self._next = first, limit, first

    def reset(self) -> None:
        self._next = self._first

    async def wait(self) -> None:
        delay = self._next * random.uniform(0.5, 1.0)
        self._next = min(self._next * 2, self._limit)
        await asyncio.sleep(delay)


class Informer:
    """A cache of one resource's objects, kept up to date by list and watch.

    ``store`` maps ``(namespace or "", name)`` to the latest known object. Callers must not modify it. ``synced`` is set
    after the first list completes. ``on_event(type, object)`` is called for every change, in order, after ``store`` is
    updated. For ``DELETED``, the object is the last known state. ``run()`` continues until its task is cancelled.
    """

    def __init__(
        self,
        client: ApiClient,
        resource: Resource,
        on_event: Handler | None = None,
        *,
        namespace: str | None = None,
        label_selector: str | None = None,
        field_selector: str | None = None,
    ) -> None:
        self.client = client
        self.resource = resource
        self.store: dict[tuple[str, str], Object] = {}
        self.synced = asyncio.Event()
        self._handlers: list[Handler] = [on_event] if on_event else []
        self._namespace = namespace
        self._label_selector = label_selector
        self._field_selector = field_selector
        self._task: asyncio.Task[None] | None = None

    def add_handler(self, handler: Handler) -> None:
        """Registers another handler, and immediately calls it with ``ADDED`` for each cached object."""
        self._handlers.append(handler)
        for item in list(self.store.values()):
            handler("ADDED", item)

    def get(self, name: str, namespace: str | None = None) -> Object | None:
        return self.store.get((namespace or "", name))

    def start(self) -> asyncio.Task[None]:
        """Runs the informer in a background task until ``stop()`` is called."""
        self._task = asyncio.create_task(self.run(), name=f"informer {self.resource.plural}")
        return self._task

    async def stop(self) -> None:
        if self._task is not None:
            self._task.cancel()
            with contextlib.suppress(asyncio.CancelledError):
                await self._task
            self._task = None

    async def run(self) -> None:
        backoff = Backoff()
        version: str | None = None
        while True:
            try:
                if version is None:
                    version = await self._relist()
                    backoff.reset()
                    self.synced.set()
                async for event in self.client.watch(
                    self.resource,
                    self._namespace,
                    resource_version=version,
                    label_selector=self._label_selector,
                    field_selector=self._field_selector,
                ):
                    version = event.resource_version
                    self._apply_event(event)
                    backoff.reset()
            except ApiError as error:
                if error.code != 0:
                    # After 410 Gone or any other error response, events may have been missed. Only a new list is
                    # reliable.
                    version = None
                log.log(logging.DEBUG if error.gone else logging.INFO, "%s: %s", self.resource.plural, error)
                await backoff.wait()

    async def _relist(self) -> str:
        items, version = await self.client.list(
            self.resource, self._namespace, self._label_selector, self._field_selector
        )
        found = {_key(item): item for item in items}
        for key, old in list(self.store.items()):
            # A different uid means that the object was re-created, so handlers must also see the old one's deletion.
            if key not in found or found[key]["metadata"]["uid"] != old["metadata"]["uid"]:
                del self.store[key]
                self._notify_handlers("DELETED", old)
        for key, item in found.items():
            before = self.store.get(key)
            if before is None or before["metadata"]["resourceVersion"] != item["metadata"]["resourceVersion"]:
                self.store[key] = item
                self._notify_handlers("ADDED" if before is None else "MODIFIED", item)
        return version

    def _apply_event(self, event: WatchEvent) -> None:
        if event.type == "BOOKMARK":
            return
        key = _key(event.object)
        if event.type == "DELETED":
            self.store.pop(key, None)
            self._notify_handlers("DELETED", event.object)
        else:
            before = self.store.get(key)
            self.store[key] = event.object
            self._notify_handlers("ADDED" if before is None else "MODIFIED", event.object)

    def _notify_handlers(self, type: EventType, item: Object) -> None:
        for handler in self._handlers:
            try:
                handler(type, item)
            except Exception:
                log.exception("an event handler of the %s informer failed on %s", self.resource.plural, _key(item))


def _key(item: Object) -> tuple[str, str]:
    metadata = item["metadata"]
    return (metadata.get("namespace") or "", metadata["name"])
