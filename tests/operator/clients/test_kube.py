"""The requests that the Kubernetes API client sends to a stub server."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import TypeVar

import pytest
from aiohttp import web
from raftkv_operator.clients.kube import KubeClient
from raftkv_operator.observe.interfaces import PODS, STATEFUL_SETS, KubeError

from tests.support.operator.kubeconfig import CONFIG

T = TypeVar("T")


def _with_server(
    folder: Path, answer: Callable[[web.Request], Awaitable[web.Response]], use: Callable[[KubeClient], Awaitable[T]]
) -> T:
    async def run() -> T:
        app = web.Application()
        app.router.add_route("*", "/{rest:.*}", answer)
        runner = web.AppRunner(app)
        await runner.setup()
        site = web.TCPSite(runner, "127.0.0.1", 0)
        await site.start()
        config = folder / "config"
        config.write_text(CONFIG.format(port=runner.addresses[0][1]))
        try:
            async with await KubeClient.connect(str(config)) as kube:
                return await asyncio.wait_for(use(kube), 20)
        finally:
            await runner.cleanup()

    return asyncio.run(run())


@pytest.mark.parametrize("code", [500, 503, 429])
def test_the_client_does_not_retry_a_failed_request(tmp_path: Path, code: int) -> None:
    """The reconcile loop is responsible for retrying and for reporting the cause."""
    asked: list[str] = []

    async def answer(request: web.Request) -> web.Response:
        asked.append(request.method)
        return web.json_response({"reason": "Starting", "message": "the API server starts"}, status=code)

    async def use(kube: KubeClient) -> None:
        requests: list[Callable[[], Awaitable[object]]] = [
            lambda: kube.get(PODS, "default", "demo-1-0"),
            lambda: kube.replace(STATEFUL_SETS, "default", "demo-1", {}),
            lambda: kube.delete(PODS, "default", "demo-1-0", "uid"),
        ]
        for request in requests:
            with pytest.raises(KubeError, match="the API server starts") as caught:
                await request()
            assert caught.value.code == code

    _with_server(tmp_path, answer, use)
    assert asked == ["GET", "PUT", "DELETE"]


def test_delete_sends_uid_and_resource_version_preconditions(tmp_path: Path) -> None:
    asked: list[object] = []

    async def answer(request: web.Request) -> web.Response:
        asked.append((await request.json())["preconditions"])
        return web.json_response({"reason": "Conflict", "message": "it has changed"}, status=409)

    async def use(kube: KubeClient) -> None:
        await kube.delete(PODS, "default", "demo-1-0", "uid")
        with pytest.raises(KubeError, match="it has changed"):
            await kube.delete(PODS, "default", "demo-1-0", "uid", "7")

    _with_server(tmp_path, answer, use)
    assert asked == [{"uid": "uid"}, {"uid": "uid", "resourceVersion": "7"}]


def test_stateful_sets_are_deleted_with_foreground_propagation(tmp_path: Path) -> None:
    """The disruption controller reports an error for a pod whose controller is gone."""
    policies: list[str] = []

    async def answer(request: web.Request) -> web.Response:
        policies.append((await request.json())["propagationPolicy"])
        return web.json_response({})

    async def use(kube: KubeClient) -> None:
        await kube.delete(STATEFUL_SETS, "default", "demo-1", "uid")
        await kube.delete(PODS, "default", "demo-1-0", "uid")

    _with_server(tmp_path, answer, use)
    assert policies == ["Foreground", "Background"]
