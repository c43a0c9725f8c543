"""``raftkv operator --check``, as ``helm test`` runs it."""

from __future__ import annotations

import asyncio
from typing import Any, cast

import pytest
from aiohttp import web
from raftkv_operator import readiness_check
from raftkv_operator.clients.kube import KubeClient
from raftkv_operator.main import main


class _Kube:
    def __init__(self, *pods: dict[str, Any]) -> None:
        self._pods = pods

    async def select(self, *_: object) -> list[dict[str, Any]]:
        return list(self._pods)


def _pod(port: int, ip: str = "127.0.0.1") -> dict[str, Any]:
    container = {"ports": [{"name": "http", "containerPort": port}]}
    return {"metadata": {"name": "it"}, "spec": {"containers": [container]}, "status": {"podIP": ip}}


def _probe(answer: tuple[int, str], *, runs: bool = True) -> str:
    async def scenario() -> str:
        async def readyz(_: web.Request) -> web.Response:
            return web.Response(status=answer[0], text=answer[1])

        app = web.Application()
        app.add_routes([web.get("/readyz", readyz)])
        runner = web.AppRunner(app)
        await runner.setup()
        try:
            site = web.TCPSite(runner, "127.0.0.1", 0)
            await site.start()
            kube = _Kube(_pod(runner.addresses[0][1], "127.0.0.1" if runs else ""))
            return await readiness_check.problem(cast(KubeClient, kube), "here", "a=b", timeout_seconds=0)
        finally:
            await runner.cleanup()

    return asyncio.run(scenario())


def test_the_check_passes_for_a_ready_operator() -> None:
    assert _probe((200, "ok")) == ""


def test_the_check_reports_why_the_operator_is_not_ready() -> None:
    assert _probe((503, "waiting: the CRD")) == "it: waiting: the CRD"
    assert _probe((200, "ok"), runs=False) == "it: the pod is not running"


def test_the_check_fails_if_no_operator_pod_exists() -> None:
    found = asyncio.run(readiness_check.problem(cast(KubeClient, _Kube()), "here", "a=b", timeout_seconds=0))
    assert found == "no pod in here has the labels a=b"


def test_the_check_requires_a_namespace() -> None:
    with pytest.raises(SystemExit):
        main(["--check=a=b"])
