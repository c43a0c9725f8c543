"""The client and its informer against a real server."""

from __future__ import annotations

import asyncio
import stat
from collections.abc import Callable
from typing import Any

import pytest
from raftkv_playground.client import CONFIG_MAPS, NAMESPACES, ApiClient, ApiError, Informer, WatchEvent

from tests.playground.apiserver.harness import Cluster
from tests.support.polling import async_wait_until


def _map(name: str, **data: str) -> dict[str, Any]:
    return {"metadata": {"name": name, "labels": {"app": "t"}}, "data": data}


def test_client_creates_patches_replaces_lists_and_deletes_objects(run: Callable[..., None]) -> None:
    async def scenario(c: Cluster) -> None:
        made = await c.admin.create(CONFIG_MAPS, _map("a", k="1"), "default")
        assert made["metadata"]["uid"]
        assert made["metadata"]["managedFields"][0]["manager"] == "test"
        with pytest.raises(ApiError) as again:
            await c.admin.create(CONFIG_MAPS, _map("a"), "default")
        assert again.value.already_exists
        patched = await c.admin.patch(CONFIG_MAPS, "a", "default", {"data": {"k": "2"}})
        assert patched["data"] == {"k": "2"}
        stale = {**patched, "metadata": {**patched["metadata"], "resourceVersion": made["metadata"]["resourceVersion"]}}
        with pytest.raises(ApiError) as conflict:
            await c.admin.replace(CONFIG_MAPS, stale)
        assert conflict.value.conflict
        patched["data"]["k"] = "3"
        assert (await c.admin.replace(CONFIG_MAPS, patched))["data"] == {"k": "3"}
        items, version = await c.admin.list(CONFIG_MAPS, "default", label_selector="app=t")
        assert [i["metadata"]["name"] for i in items] == ["a"]
        assert int(version) >= int(items[0]["metadata"]["resourceVersion"])
        with pytest.raises(ApiError) as wrong:
            await c.admin.delete(CONFIG_MAPS, "a", "default", uid="00000000-0000-0000-0000-000000000000")
        assert wrong.value.conflict
        await c.admin.delete(CONFIG_MAPS, "a", "default", uid=made["metadata"]["uid"])
        with pytest.raises(ApiError) as gone:
            await c.admin.get(CONFIG_MAPS, "a", "default")
        assert gone.value.not_found

    run(scenario)


def test_informer_tracks_changes_and_survives_compaction(run: Callable[..., None]) -> None:
    async def scenario(c: Cluster) -> None:
        seen: list[tuple[str, str]] = []
        informer = Informer(
            c.admin,
            CONFIG_MAPS,
            lambda kind, item: seen.append((kind, item["metadata"]["name"])),
            namespace="default",
            label_selector="app=t",
        )
        await c.admin.create(CONFIG_MAPS, _map("a", k="1"), "default")
        informer.start()
        await asyncio.wait_for(informer.synced.wait(), 10)
        assert seen == [("ADDED", "a")]
        await c.admin.patch(CONFIG_MAPS, "a", "default", {"data": {"k": "2"}})
        await async_wait_until(lambda: seen[-1] == ("MODIFIED", "a"), seconds=5)
        # Close the informer's watch, and drop the history that it needs before it reconnects.
        c.server.store.close_watchers()
        for n in range(20):
            await c.admin.create(CONFIG_MAPS, _map(f"b{n}"), "default")
        await c.admin.delete(CONFIG_MAPS, "a", "default")
        await async_wait_until(lambda: len(informer.store) == 20 and ("DELETED", "a") in seen, seconds=5)
        assert informer.get("b7", "default") is not None
        await informer.stop()

    run(scenario, log_limit_events=8)


def test_watch_from_a_compacted_version_returns_410_gone(run: Callable[..., None]) -> None:
    async def scenario(c: Cluster) -> None:
        _, version = await c.admin.list(CONFIG_MAPS, "default")
        for n in range(20):
            await c.admin.create(CONFIG_MAPS, _map(f"b{n}"), "default")
        with pytest.raises(ApiError) as gone:
            async for event in c.admin.watch(CONFIG_MAPS, "default", resource_version=version):
                raise AssertionError(event)
        assert gone.value.gone

    run(scenario, log_limit_events=8)


def test_watch_returns_changes_in_order_until_its_timeout(run: Callable[..., None]) -> None:
    async def scenario(c: Cluster) -> None:
        _, version = await c.admin.list(CONFIG_MAPS, "default")
        for n in range(50):
            await c.admin.create(CONFIG_MAPS, _map(f"c{n}"), "default")
        events: list[WatchEvent] = [
            e async for e in c.admin.watch(CONFIG_MAPS, "default", resource_version=version, timeout_seconds=1)
        ]
        names = [e.object["metadata"]["name"] for e in events if e.type == "ADDED"]
        assert names == [f"c{n}" for n in range(50)]

    run(scenario)


def test_kubeconfig_has_mode_0600_and_the_server_requires_valid_credentials(run: Callable[..., None]) -> None:
    async def scenario(c: Cluster) -> None:
        path = c.server.kubeconfig
        assert stat.S_IMODE(path.stat().st_mode) == 0o600
        async with ApiClient.from_kubeconfig(path) as client:
            items, _ = await client.list(NAMESPACES)
        assert {"default", "kube-system"} <= {i["metadata"]["name"] for i in items}
        async with ApiClient(c.server.url, "wrong", c.server.ca_file) as stranger:
            with pytest.raises(ApiError) as refused:
                await stranger.list(NAMESPACES)
        assert refused.value.code == 401
        async with c.client(None) as nobody:
            with pytest.raises(ApiError) as forbidden:
                await nobody.list(NAMESPACES)
        assert forbidden.value.code == 403

    run(scenario)


def test_connection_failure_is_reported_as_unreachable() -> None:
    async def main() -> None:
        async with ApiClient("http://127.0.0.1:1") as client:
            with pytest.raises(ApiError) as error:
                await client.list(NAMESPACES)
            assert error.value.code == 0
            assert error.value.reason == "Unreachable"

    asyncio.run(main())
