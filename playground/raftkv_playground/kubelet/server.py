"""The kubelet's HTTPS endpoint, from which the API server fetches container logs.

It serves ``GET /containerLogs/<namespace>/<pod>/<container>`` with the query parameters of ``kubectl logs``
(``follow``, ``previous``, ``tailLines``, ``sinceSeconds``, ``sinceTime``, ``timestamps``, ``limitBytes``). Like a real
kubelet, it listens on the node's InternalIP and on the port in the Node's
``status.daemonEndpoints.kubeletEndpoint.Port``. Each node in this process has its own address. Every connection
requires a client certificate of the playground's CA, which the API server presents.
"""

from __future__ import annotations

import asyncio
import contextlib
import datetime
import logging
import ssl
from collections.abc import Callable, Mapping
from pathlib import Path

from aiohttp import web

from raftkv_playground.kubelet.logs import LogOptions, read
from raftkv_playground.kubelet.worker import PodWorker
from raftkv_playground.objects import parse_time

log = logging.getLogger(__name__)

PORT = 10250
"""The standard kubelet port. If it is in use, a free port is chosen instead."""
Find = Callable[[str, str], PodWorker | None]


def log_options(query: Mapping[str, str]) -> LogOptions:
    """Parses the query parameters of a log request. Raises ValueError for an invalid number or time."""
    since: float | None = None
    if "sinceSeconds" in query:
        since = datetime.datetime.now(datetime.UTC).timestamp() - int(query["sinceSeconds"])
    elif query.get("sinceTime"):
        since = parse_time(query["sinceTime"]).timestamp()
    return LogOptions(
        follow=query.get("follow") in ("true", "1"),
        tail_lines=int(query["tailLines"]) if "tailLines" in query else None,
        since=since,
        timestamps=query.get("timestamps") in ("true", "1"),
        limit_bytes=int(query["limitBytes"]) if "limitBytes" in query else None,
    )


def mutual_tls(certificate: Path, key: Path, ca_file: Path) -> ssl.SSLContext:
    """Returns a server context that accepts only clients with a certificate of the CA."""
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH, cafile=ca_file)
    context.verify_mode = ssl.CERT_REQUIRED
    context.load_cert_chain(certificate, key)
    return context


class KubeletServer:
    """The HTTP server of all nodes in this process. ``find(namespace, pod)`` returns a pod's worker."""

    def __init__(self, find: Find, tls: ssl.SSLContext) -> None:
        self._find = find
        self._tls = tls
        self._runner: web.AppRunner | None = None

    async def start(self, hosts: list[str]) -> dict[str, int]:
        """Listens on each host address. Returns a map from host to port."""
        app = web.Application()
        app.router.add_get("/healthz", _healthy)
        app.router.add_get("/containerLogs/{namespace}/{pod}/{container}", self._logs)
        app.router.add_route("*", "/{stream:exec|attach|portForward}/{target:.*}", _reject_stream)
        self._runner = web.AppRunner(app, access_log=None, shutdown_timeout=1.0)
        await self._runner.setup()
        return {host: await self._listen(host) for host in hosts}

    async def _listen(self, host: str) -> int:
        assert self._runner is not None
        for port in (PORT, 0):
            site = web.TCPSite(self._runner, host, port, ssl_context=self._tls)
            try:
                await site.start()
            except OSError:
                if port == 0:
                    raise
                continue
            break
        for address in self._runner.addresses:
            if address[0] == host:
                return int(address[1])
        raise RuntimeError(f"no listening address on {host}")

    async def stop(self) -> None:
        if self._runner is not None:
            await self._runner.cleanup()

    async def _logs(self, request: web.Request) -> web.StreamResponse:
        where = request.match_info
        worker = self._find(where["namespace"], where["pod"])
        if worker is None:
            raise web.HTTPNotFound(text=f'pod "{where["pod"]}" is not on this node')
        try:
            options = log_options(request.query)
        except ValueError as error:
            raise web.HTTPBadRequest(text=str(error)) from error
        previous = request.query.get("previous") in ("true", "1")
        file = worker.logs.find(where["container"], previous)
        if file is None:
            what = "previous terminated container" if previous else "container"
            text = f'{what} "{where["container"]}" in pod "{where["pod"]}" not found'
            raise web.HTTPBadRequest(text=text)
        response = web.StreamResponse(headers={"Content-Type": "text/plain; charset=utf-8"})
        await response.prepare(request)
        with contextlib.suppress(ConnectionError, asyncio.CancelledError):
            async for block in read(file, options):
                await response.write(block)
            await response.write_eof()
        return response


async def _healthy(_request: web.Request) -> web.Response:
    return web.Response(text="ok")


async def _reject_stream(_request: web.Request) -> web.Response:
    """Responds with a Status, because the API server passes only that on to kubectl."""
    message = "the playground does not support exec, attach or port-forward. Connect to the pod's address directly"
    status = {"apiVersion": "v1", "kind": "Status", "status": "Failure", "code": 400, "message": message}
    return web.json_response(status, status=400)
