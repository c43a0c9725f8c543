"""The dashboard's web server, which listens on the loopback interface by default.

Every path begins with a random token, which keeps out other users of the machine and other web sites. The server
also checks the Host header, because other DNS names could be pointed at this address (DNS rebinding).
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import secrets
from pathlib import Path
from typing import Any

import aiohttp
from aiohttp import web

from raftkv_playground.client import ApiClient, ApiError
from raftkv_playground.page.cluster_state import REQUEST_TIMEOUT_SECONDS as METRICS_SECONDS
from raftkv_playground.page.cluster_state import Cluster, observe
from raftkv_playground.page.credentials import read_credentials
from raftkv_playground.page.faults import Disks, kill
from raftkv_playground.page.load import REQUEST_TIMEOUT_SECONDS, Load

HOST = "127.0.0.1"
POLL_SECONDS = 0.5
MAX_VIEWERS = 16
_HTML = Path(__file__).parent / "index.html"


class Page:
    """The dashboard server. Call ``start`` to serve and ``stop`` to shut down."""

    def __init__(self, kubeconfig: Path, disks: Disks) -> None:
        self._kubeconfig = kubeconfig
        self._disks = disks
        self._prefix = f"/{secrets.token_hex(16)}/"
        self._viewers = 0
        self._cluster: Cluster | None = None
        self._problem = ""
        self._poll_task: asyncio.Task[None] | None = None
        self._load: Load | None = None
        self._stack = contextlib.AsyncExitStack()
        self._port = 0

    async def start(self, port: int, address: str = HOST) -> str:
        """Starts the server and returns its URL. Raises OSError if the port is in use."""
        app = web.Application(middlewares=[self._guard])
        app.router.add_get(self._prefix, self._page)
        app.router.add_get(f"{self._prefix}live", self._live)
        app.router.add_post(f"{self._prefix}do/{{action}}", self._run_action)
        runner = web.AppRunner(app, access_log=None, shutdown_timeout=0.1)
        await runner.setup()
        self._stack.push_async_callback(runner.cleanup)
        site = web.TCPSite(runner, address, port)
        await site.start()
        self._port = runner.addresses[0][1]
        return f"http://{HOST}:{self._port}{self._prefix}"

    async def stop(self) -> None:
        """Stops the load generator and the server."""
        await self._go_idle()
        await self._stack.aclose()

    @web.middleware
    async def _guard(self, request: web.Request, handler: Any) -> web.StreamResponse:
        if not secrets.compare_digest(request.rel_url.raw_path[: len(self._prefix)].encode(), self._prefix.encode()):
            raise web.HTTPForbidden(text="The token is invalid. Open the address that the playground printed.\n")
        if request.host not in (f"{HOST}:{self._port}", f"localhost:{self._port}"):
            raise web.HTTPForbidden(text=f"Unexpected Host header. Connect to {HOST}:{self._port}.\n")
        response: web.StreamResponse = await handler(request)
        return response

    async def _page(self, _: web.Request) -> web.Response:
        headers = {"Cache-Control": "no-store", "Content-Security-Policy": "frame-ancestors 'none'"}
        return web.Response(text=_HTML.read_text(), content_type="text/html", headers=headers)

    async def _live(self, request: web.Request) -> web.StreamResponse:
        """Streams the state as server-sent events until the browser disconnects."""
        if self._viewers >= MAX_VIEWERS:
            raise web.HTTPServiceUnavailable(text=f"The maximum of {MAX_VIEWERS} pages is open. Close one.\n")
        response = web.StreamResponse(headers={"Content-Type": "text/event-stream", "Cache-Control": "no-store"})
        await response.prepare(request)
        self._viewers += 1
        if self._poll_task is None:
            self._poll_task = asyncio.create_task(self._poll())
        try:
            while True:
                await response.write(f"data: {json.dumps(self._state())}\n\n".encode())
                await asyncio.sleep(POLL_SECONDS)
        except ConnectionError:
            return response
        finally:
            self._viewers -= 1
            if not self._viewers:
                await self._go_idle()

    def _state(self) -> dict[str, Any]:
        return {
            "cluster": self._cluster.to_json() if self._cluster else None,
            "writes": self._load.to_json() if self._load else None,
            "stalled": self._disks.stalled,
            "problem": self._problem,
        }

    async def _poll(self) -> None:
        timeout = aiohttp.ClientTimeout(total=METRICS_SECONDS)
        async with (
            ApiClient.from_kubeconfig(self._kubeconfig) as client,
            aiohttp.ClientSession(timeout=timeout) as metrics_session,
            aiohttp.ClientSession(timeout=aiohttp.ClientTimeout(total=REQUEST_TIMEOUT_SECONDS)) as load_session,
        ):
            try:
                while True:
                    await self._poll_once(client, metrics_session, load_session)
                    await asyncio.sleep(POLL_SECONDS)
            finally:
                if self._load is not None:
                    await self._load.stop()

    async def _poll_once(
        self, client: ApiClient, metrics_session: aiohttp.ClientSession, load_session: aiohttp.ClientSession
    ) -> None:
        try:
            cluster = self._cluster = await observe(client, metrics_session)
            self._problem = "" if cluster else "No RaftKVCluster exists. Create one with kubectl apply."
            if cluster is None or not cluster.address:
                return
            credentials = await read_credentials(client, cluster)
        except ApiError as error:
            self._problem = str(error)
            return
        if self._load is None or self._load.cluster != cluster.uid:
            if self._load is not None:
                await self._load.stop()
            self._load = Load(cluster.uid)
        self._load.start(load_session, cluster.address, credentials)

    async def _go_idle(self) -> None:
        """Stops polling and load generation and clears any disk stall. Called when no viewer remains."""
        self._disks.stall(on=False)
        # Clear the task before awaiting it, so that a viewer who connects meanwhile starts a new one. Also drop the
        # observed state, because its PIDs may be reused by other processes.
        poll_task, self._poll_task, self._cluster = self._poll_task, None, None
        if poll_task is not None:
            poll_task.cancel()
            await asyncio.gather(poll_task, return_exceptions=True)

    async def _run_action(self, request: web.Request) -> web.Response:
        if not self._viewers:  # Without a viewer, nothing would clear a disk stall.
            raise web.HTTPConflict(text="The page is not connected to the playground. Reload it.\n")
        action, members = request.match_info["action"], self._cluster.members if self._cluster else []
        if action == "kill":
            kill(member for member in members if member.pod == request.query.get("pod"))
        elif action == "kill-all":
            kill(members)
        elif action in ("stall", "release"):
            self._disks.stall(on=action == "stall")
        else:
            raise web.HTTPNotFound
        return web.Response(status=204)
