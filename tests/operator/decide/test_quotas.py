"""``spec.quotas``: the operator sets, corrects and deletes declared quotas, and reports them in a condition."""

from __future__ import annotations

import asyncio
from pathlib import Path

import pytest
from raftkv_operator.api.quotas import Quota
from raftkv_operator.clients.members import Channels
from raftkv_operator.observe.interfaces import PODS

from tests.support.operator.world import World, sample
from tests.support.polling import wait_until
from tests.support.server.processes import cluster

A = {"prefix": "/a/", "maxBytes": "1Mi"}
B = {"prefix": "/b/", "maxKeys": 10}


def quotas(world: World) -> dict[bytes, Quota]:
    (raft,) = world.clusters.values()
    return raft.quotas


def condition(world: World) -> tuple[str, str] | None:
    found = [
        (entry["status"], entry["reason"]) for entry in world.status["conditions"] if entry["type"] == "QuotasApplied"
    ]
    return found[0] if found else None


def test_prefix_quotas_follow_the_spec_without_a_restart_and_manually_set_quotas_are_kept() -> None:
    world = World({**sample(1), "quotas": [A, B]})
    loop = world.settle()
    assert quotas(world) == {b"/a/": Quota(b"/a/", max_bytes=1 << 20), b"/b/": Quota(b"/b/", max_keys=10)}
    pods = [pod["metadata"]["uid"] for pod in world.of(PODS)]
    manual = quotas(world)[b"/c/"] = Quota(b"/c/", max_keys=1, declared=False)
    world.apply({**sample(1), "quotas": [{**A, "maxKeys": 5}]})
    world.settle(loop)
    assert quotas(world) == {b"/a/": Quota(b"/a/", 1 << 20, 5), b"/c/": manual}
    assert condition(world) == ("True", "Applied")
    assert world.condition("QuotasApplied")["message"] == "Quotas in force: 1 from spec.quotas, 1 set by command"
    assert [pod["metadata"]["uid"] for pod in world.of(PODS)] == pods
    world.writes.clear()
    world.settle(world.operator())
    assert world.writes == []


def test_a_quota_from_the_spec_is_restored_after_a_manual_change_or_deletion() -> None:
    world = World({**sample(1), "quotas": [A, B]})
    world.settle()
    declared = dict(quotas(world))
    quotas(world)[b"/a/"] = Quota(b"/a/", max_bytes=1 << 30, declared=False)
    del quotas(world)[b"/b/"]
    world.settle(world.operator())
    assert quotas(world) == declared


@pytest.mark.parametrize("fields", [{}, {"quotas": []}], ids=["unset", "empty"])
def test_without_quotas_in_the_spec_only_the_declared_quotas_are_deleted(fields: dict[str, list[object]]) -> None:
    world = World({**sample(1), "quotas": [A]})
    loop = world.settle()
    manual = quotas(world)[b"/c/"] = Quota(b"/c/", max_keys=1, declared=False)
    world.apply({**sample(1), **fields})
    world.settle(loop)
    assert (quotas(world), condition(world)) == ({b"/c/": manual}, ("True", "Applied"))


@pytest.mark.slow
@pytest.mark.real_time
def test_a_real_member_reports_the_quotas_that_the_operator_sets(tmp_path: Path) -> None:
    first, second = Quota(b"/a/", max_bytes=1 << 40), Quota("/é/".encode(), max_keys=3)

    async def change(address: str) -> None:
        channels = Channels()
        members = channels.for_cluster("admin")
        try:
            await members.set_quota(address, second)
            await members.set_quota(address, first)
            assert (await members.configuration(address)).quotas == (first, second)
            await members.delete_quota(address, first.prefix)
            assert (await members.configuration(address)).quotas == (second,)
        finally:
            await channels.close()

    (tmp_path / "token").write_text("admin")
    with cluster(tmp_path, 1, "adr", ("--admin-token-file", str(tmp_path / "token"))) as made:
        wait_until("feature level 2", lambda: made.members[0].metric("raftkv_feature_level") >= 2)
        asyncio.run(change(made.members[0].endpoint))
