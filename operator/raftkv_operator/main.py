"""``raftkv operator``: the process's startup and shutdown, and its HTTP endpoint for probes and metrics."""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import logging
import os
import socket
import uuid
from collections.abc import Iterator, Sequence
from importlib.metadata import version
from pathlib import Path

from aiohttp import web
from prometheus_client.exposition import generate_latest

from raftkv_operator import handlers, logs, metrics, readiness_check
from raftkv_operator.arguments import parser
from raftkv_operator.clients.api_connection import KubeconfigError
from raftkv_operator.clients.kube import KubeClient
from raftkv_operator.clients.lease import Lease
from raftkv_operator.clients.members import Channels
from raftkv_operator.clients.write_guard import WriteGuard
from raftkv_operator.internal_errors import keep_running
from raftkv_operator.leader_election import lead
from raftkv_operator.observe.interfaces import KubeError
from raftkv_operator.resources.network_policy import OPERATOR_PODS_VARIABLE, operator_peer
from raftkv_operator.watches import WatchFailureError, WatchSupervisor

log = logging.getLogger(__name__)

KOPF_WATCH_LOGGERS = ("kopf._core.reactor.orchestration", "kopf._core.reactor.running")


def main(argv: Sequence[str] | None = None) -> int:
    """Runs the operator until SIGTERM or SIGINT. Returns 0 after a signal and 1 after a failure."""
    options = parser().parse_args(argv)
    if options.check and len(options.namespace) != 1:
        parser().error("--check requires exactly one --namespace")
    if options.kubeconfig and not Path(options.kubeconfig).is_file():
        parser().error(f"no such file: {options.kubeconfig}")
    try:
        operator_peer(os.environ.get(OPERATOR_PODS_VARIABLE, ""))
    except ValueError as error:
        parser().error(str(error))
    logs.configure(options.log_level, options.log_format)
    for noisy in ("kopf", "aiohttp", "asyncio"):
        if options.log_level != "debug":
            logging.getLogger(noisy).setLevel(max(logging.WARNING, logging.getLogger().level))
    logging.getLogger("kopf.objects").addFilter(handlers.drop_deletion_retries)
    for name in KOPF_WATCH_LOGGERS:
        logging.getLogger(name).addFilter(handlers.drop_watch_tracebacks)
    try:
        if options.check:
            return asyncio.run(check(options))
        log.info("starting %s", " ".join((f"version={version('raftkv')}", *_non_default_options(options))))
        asyncio.run(run(options))
    except KeyboardInterrupt:
        pass
    except (OSError, KubeconfigError, KubeError, WatchFailureError) as error:
        log.error("%s", error)
        return 1
    return 0


def _non_default_options(options: argparse.Namespace) -> Iterator[str]:
    """Yields ``name=value`` for each option that is set and differs from its default, for the startup log line."""
    for name, value in vars(options).items():
        if value and value != parser().get_default(name):
            separator = "/" if name == "lease" else ","
            yield f"{name}={value if isinstance(value, str) else separator.join(value)}"


async def check(options: argparse.Namespace) -> int:
    """Runs ``--check``, which tests the readiness of the operator pods. Returns 0 if they are ready, or else 1."""
    async with await KubeClient.connect(options.kubeconfig) as kube:
        problem = await readiness_check.problem(kube, options.namespace[0], options.check)
    print(problem or "the operator is ready")
    return 1 if problem else 0


async def run(options: argparse.Namespace, stop: asyncio.Event | None = None) -> None:
    """Runs the operator until `stop` is set or a signal arrives."""
    guard = WriteGuard()
    channels = Channels(guard)
    health = handlers.Health()
    stop = stop or asyncio.Event()
    async with contextlib.AsyncExitStack() as stack:
        kube = await stack.enter_async_context(await KubeClient.connect(options.kubeconfig, guard=guard))
        stack.push_async_callback(channels.close)
        if options.listen:
            stack.push_async_callback((await _serve(options.listen, health)).cleanup)
        measuring = asyncio.create_task(keep_running("loop-lag", health.run))
        stack.callback(measuring.cancel)
        serving = WatchSupervisor(kube, channels.for_cluster, options.namespace, health)
        if not options.lease:
            metrics.LEADER.set(1)
            await serving.run(stop)
            return
        # Lease renewals use a separate client, so that reconcile requests cannot delay them.
        renewing = await stack.enter_async_context(await KubeClient.connect(options.kubeconfig))
        holder = f"{socket.gethostname()}_{uuid.uuid4()}"
        await lead(serving.run, Lease(renewing, options.lease, holder), guard, health, stop)


async def _serve(listen: str, health: handlers.Health) -> web.AppRunner:
    async def healthz(_: web.Request) -> web.Response:
        return web.Response(text=health.message(), status=503 if health.problem() else 200)

    async def readyz(_: web.Request) -> web.Response:
        return web.Response(text=health.message(), status=503 if health.problem() or health.waiting else 200)

    async def serve_metrics(_: web.Request) -> web.Response:
        return web.Response(
            body=generate_latest(metrics.REGISTRY), headers={"Content-Type": "text/plain; version=0.0.4; charset=utf-8"}
        )

    host, _, port = listen.rpartition(":")
    app = web.Application()
    app.add_routes([web.get("/healthz", healthz), web.get("/readyz", readyz), web.get("/metrics", serve_metrics)])
    runner = web.AppRunner(app, access_log=None)
    await runner.setup()
    await web.TCPSite(runner, host.strip("[]") or "0.0.0.0", int(port)).start()
    return runner


if __name__ == "__main__":
    raise SystemExit(main())
