"""The requests that the Kubernetes API client sends to a stub server."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import TypeVar

import pytest
from aiohttp import web
from raftkv_operator.clients.kube import KubeClient
from raftkv_operator.kubectl.api_client import ApiClient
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


def test_only_a_forced_deletion_has_no_grace_period_and_it_names_the_uid(tmp_path: Path) -> None:
    sent: list[object] = []

    async def answer(request: web.Request) -> web.Response:
        options = await request.json()
        sent.append((request.path, options.get("gracePeriodSeconds"), options["preconditions"]))
        return web.json_response({"reason": "Conflict", "message": "it has another uid"}, status=409)

    async def use(kube: KubeClient) -> None:
        await kube.delete(PODS, "default", "demo-1-0", "uid")
        await kube.force_delete_pod("default", "demo-1-0", "uid")

    _with_server(tmp_path, answer, use)
    assert sent == [("/api/v1/namespaces/default/pods/demo-1-0", seconds, {"uid": "uid"}) for seconds in (None, 0)]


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


@pytest.mark.slow
@pytest.mark.parametrize("code", [200, 502])
@pytest.mark.parametrize("body", ["<html>Sign in</html>", '{"items": [{"meta', '"no upstream"', ""])
def test_a_response_that_is_not_a_json_object_is_an_error_and_not_an_empty_list(
    tmp_path: Path, code: int, body: str
) -> None:
    async def answer(_: web.Request) -> web.Response:
        return web.Response(text=body, status=code)

    with pytest.raises(KubeError) as caught:
        _with_server(tmp_path, answer, lambda kube: kube.select(PODS, "default", ""))
    assert caught.value.code == (0 if code == 200 else code) and body in caught.value.message
    assert "/namespaces/default/pods" in caught.value.message


def test_a_list_includes_the_objects_of_every_page(tmp_path: Path) -> None:
    pages = {"": {"items": [{"page": 1}], "metadata": {"continue": "next"}}, "next": {"items": [{"page": 2}]}}

    async def answer(request: web.Request) -> web.Response:
        assert request.query["labelSelector"] == "a=b"
        return web.json_response(pages[request.query.get("continue", "")])

    assert _with_server(tmp_path, answer, lambda kube: kube.select(PODS, "default", "a=b")) == [
        {"page": 1},
        {"page": 2},
    ]


def test_dry_run_delete_sends_the_dry_run_parameter_and_no_body(tmp_path: Path) -> None:
    """The API server ignores the query of a DELETE request that has a body, and would delete the object."""
    received: list[object] = []

    async def answer(request: web.Request) -> web.Response:
        received.append((request.method, request.query_string, await request.read()))
        return web.json_response({})

    _with_server(tmp_path, answer, lambda kube: kube.dry_run_delete(PODS, "default", "demo-1-0"))
    assert received == [("DELETE", "dryRun=All", b"")]


def test_eviction_ignores_a_missing_or_replaced_pod_but_raises_a_disruption_budget_error(tmp_path: Path) -> None:
    codes = [404, 409, 429]

    async def answer(request: web.Request) -> web.Response:
        assert (await request.json())["deleteOptions"] == {"preconditions": {"uid": "uid"}}
        return web.json_response({}, status=codes.pop(0))

    async def use(kube: KubeClient) -> None:
        while codes:
            await kube.evict("default", "demo-1-0", "uid")

    with pytest.raises(KubeError, match="429"):
        _with_server(tmp_path, answer, use)


@pytest.mark.slow
@pytest.mark.parametrize("call", ["metrics", "log"])
@pytest.mark.parametrize(
    ("sent", "message"),
    [
        (b"", r"Unreachable \(0\): GET /api"),
        (b"HTTP/1.1 200 OK\r\nContent-Length: 99\r\n\r\npartial\n", r"Unreachable \(0\): .*payload"),
        (b"HTTP/1.1 502 Bad Gateway\r\nContent-Length: 11\r\n\r\nno\nupstream", r"\(502\): no upstream"),
    ],
    ids=["no response", "truncated body", "proxy error"],
)
def test_kubectl_plugin_reports_a_broken_connection_as_an_api_error(
    tmp_path: Path, call: str, sent: bytes, message: str
) -> None:
    async def answer(request: web.Request) -> web.Response:
        assert request.transport is not None
        request.transport.write(sent)
        request.transport.close()
        return web.Response()

    async def use(_: KubeClient) -> object:
        async with await ApiClient.connect(str(tmp_path / "config")) as client:
            if call == "metrics":
                return await client.metrics("default", "demo-1-0")
            return [line async for line in client.log("default", "demo-1-0", {})]

    with pytest.raises(KubeError, match=message):
        _with_server(tmp_path, answer, use)
