"""The Service proxy, which listens on each ClusterIP and TCP port and forwards round-robin to ready endpoints.

This is a userspace replacement for kube-proxy. A new connection is forwarded to an endpoint that is ready at that time.
An established connection stays with its endpoint. If no endpoint is ready, the connection is reset, which corresponds
to a refused connection on a real cluster. UDP is not forwarded.

Binding can fail, for example for a port below 1024 without privileges, or if another process listens on 0.0.0.0. The
failure is reported as an Event on the Service, and the bind is retried.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import socket
import struct
from collections.abc import Iterable
from dataclasses import dataclass

from raftkv_playground.addresses import host_port
from raftkv_playground.client import Informer
from raftkv_playground.events import EventRecorder
from raftkv_playground.kubelet.endpoints import ready_pods, target_port
from raftkv_playground.objects import Object

log = logging.getLogger(__name__)

COPY_BYTES = 1 << 16
CONNECT_SECONDS = 3.0
BIND_RETRY_SECONDS = 5.0
CONNECTIONS_PER_PORT = 4096
"""Maximum number of concurrent connections per Service port. Further connections are reset."""


@dataclass(frozen=True, slots=True)
class Frontend:
    """A listening address and the Service port that it belongs to."""

    address: str
    port: int
    namespace: str
    service: str
    port_name: str


def frontends(services: Iterable[Object]) -> set[Frontend]:
    """Returns a frontend for each TCP port of each Service with a loopback cluster IP and a selector."""
    found = set()
    for service in services:
        metadata, spec = service["metadata"], service["spec"]
        address = spec.get("clusterIP") or ""
        if not address.startswith("127.") or metadata.get("deletionTimestamp") or not spec.get("selector"):
            continue
        for port in spec.get("ports") or []:
            if port.get("protocol", "TCP") == "TCP":
                name = port.get("name", "")
                found.add(Frontend(address, int(port["port"]), metadata["namespace"], metadata["name"], name))
    return found


def backends(frontend: Frontend, service: Object, pods: Iterable[Object]) -> list[tuple[str, int]]:
    """Returns the (address, port) pairs of a Service port's ready endpoints. Has no side effects."""
    ports = [port for port in service["spec"].get("ports") or [] if port.get("name", "") == frontend.port_name]
    found = {(pod["status"]["podIP"], target_port(port, pod)) for pod in ready_pods(service, pods) for port in ports}
    return sorted((address, port) for address, port in found if port is not None)


class ServiceProxy:
    """Proxies connections for all Services while ``run`` is active."""

    def __init__(self, services: Informer, pods: Informer, events: EventRecorder) -> None:
        self._services, self._pods, self.events = services, pods, events
        self._servers: dict[Frontend, asyncio.Server] = {}
        self._last_backend: dict[Frontend, int] = {}
        self._open: dict[Frontend, int] = {}
        self._changed = asyncio.Event()
        services.add_handler(lambda _type, _item: self._changed.set())

    async def run(self) -> None:
        try:
            while True:
                self._changed.clear()
                complete = await self._reconcile()
                with contextlib.suppress(TimeoutError):
                    async with asyncio.timeout(None if complete else BIND_RETRY_SECONDS):
                        await self._changed.wait()
        finally:
            for server in self._servers.values():
                server.close()

    async def _reconcile(self) -> bool:
        wanted = frontends(self._services.store.values())
        for gone in self._servers.keys() - wanted:
            self._servers.pop(gone).close()
        complete = True
        for frontend in sorted(wanted - self._servers.keys(), key=lambda f: (f.address, f.port)):
            complete &= await self._listen(frontend)
        return complete

    async def _listen(self, frontend: Frontend) -> bool:
        async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            await self._serve(frontend, reader, writer)

        try:
            self._servers[frontend] = await asyncio.start_server(serve, frontend.address, frontend.port)
            return True
        except OSError as error:
            service = self._services.store.get((frontend.namespace, frontend.service))
            if service is not None:
                text = f"the proxy cannot listen on {host_port(frontend.address, frontend.port)}: {error.strerror}"
                item = {"apiVersion": "v1", "kind": "Service", **service}
                self.events.record(item, "Warning", "ProxyNotListening", text)
            return False

    def _choose(self, frontend: Frontend) -> list[tuple[str, int]]:
        """Returns all ready endpoints, rotated so that the next one in round-robin order is first."""
        service = self._services.get(frontend.service, frontend.namespace)
        found = backends(frontend, service, self._pods.store.values()) if service else []
        if not found:
            return []
        index = self._last_backend[frontend] = (self._last_backend.get(frontend, -1) + 1) % len(found)
        return found[index:] + found[:index]

    async def _serve(self, frontend: Frontend, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        if self._open.get(frontend, 0) >= CONNECTIONS_PER_PORT:
            _reset(writer)
            return
        self._open[frontend] = self._open.get(frontend, 0) + 1
        try:
            await self._forward(frontend, reader, writer)
        finally:
            self._open[frontend] -= 1

    async def _forward(self, frontend: Frontend, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        for host, port in self._choose(frontend):
            try:
                async with asyncio.timeout(CONNECT_SECONDS):
                    back = await asyncio.open_connection(host, port)
                break
            except (OSError, TimeoutError):
                continue
        else:
            _reset(writer)
            return
        await relay(reader, writer, *back)


async def relay(
    reader: asyncio.StreamReader,
    writer: asyncio.StreamWriter,
    back_reader: asyncio.StreamReader,
    back_writer: asyncio.StreamWriter,
) -> None:
    """Copies data between two connections until both have ended, and then closes them."""
    await asyncio.gather(_copy(reader, back_writer), _copy(back_reader, writer))
    for side in (writer, back_writer):
        side.close()
        with contextlib.suppress(OSError):
            await side.wait_closed()


async def _copy(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    """Copies data until EOF, and then forwards the EOF. On an error, resets the writer's connection."""
    try:
        while data := await reader.read(COPY_BYTES):
            writer.write(data)
            await writer.drain()
        if writer.can_write_eof():
            writer.write_eof()
    except (OSError, asyncio.IncompleteReadError):
        _reset(writer)


def _reset(writer: asyncio.StreamWriter) -> None:
    """Closes the connection with a TCP reset, so that the peer can distinguish the failure from a normal close."""
    peer: socket.socket | None = writer.get_extra_info("socket")
    with contextlib.suppress(OSError):
        if peer is not None:
            peer.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    writer.transport.abort()
