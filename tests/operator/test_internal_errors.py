"""An exception for one cluster or backup stops no other, and is counted."""

from __future__ import annotations

import asyncio
from datetime import UTC, datetime

import pytest
from raftkv_operator import loop, metrics
from raftkv_operator.decide.decisions import Rest
from raftkv_operator.handlers import Clusters
from raftkv_operator.internal_errors import contained
from raftkv_operator.observe import cache
from raftkv_operator.observe.interfaces import BACKUPS, CLAIMS, CLUSTERS, PODS

from tests.support.operator.backup_world import BackupWorld
from tests.support.operator.fakes import FakeKube, FakeMembers
from tests.support.operator.log_buffers import edit, run
from tests.support.operator.world import settled


def errors(source: str) -> float:
    return metrics.REGISTRY.get_sample_value("raftkv_operator_internal_errors_total", {"source": source}) or 0.0


def test_a_cluster_whose_passes_fail_backs_off_while_another_is_reconciled(monkeypatch: pytest.MonkeyPatch) -> None:
    world, run_pass, before = settled(1), loop.ClusterLoop._pass, errors("reconcile")
    monkeypatch.setattr(
        loop.ClusterLoop, "_pass", lambda one, fresh: 1 / 0 if "bad" in one.key else run_pass(one, fresh=fresh)
    )
    world.now = datetime.now(UTC)  # `Clusters` uses the real clock, by which the certificates must be valid
    world.settle()
    clusters = Clusters(FakeKube(world), lambda *_: FakeMembers(world))

    async def passes() -> None:
        for _ in range(5):
            bad, good = await asyncio.gather(*(clusters._step(("default", name)) for name in ("bad", "demo")))
            assert "ZeroDivisionError" in bad.error and bad.pause_seconds > 0
            assert isinstance(good.decision, Rest)

    asyncio.run(passes())
    clusters._forget(("default", "bad"))
    assert errors("reconcile") == before + 5


def test_a_backup_completes_while_the_passes_of_another_fail(monkeypatch: pytest.MonkeyPatch) -> None:
    world, before = BackupWorld(), errors("reconcile")
    reconcile = world.reconciler._backup
    monkeypatch.setattr(
        world.reconciler, "_backup", lambda key, backoff: 1 / 0 if "bad" in key else reconcile(key, backoff)
    )
    for name in ("bad", "good"):
        world.backup(name)
    world.run(60)
    assert world.of(BACKUPS)["good"]["status"]["phase"] == "Completed"
    assert errors("reconcile") >= before + 2


def test_an_error_in_the_event_of_one_cluster_does_not_look_like_a_stalled_watch(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(cache, "template_edits", lambda _: 1 / 0)
    cached, before = cache.Cache(lambda _key: None), errors("watch-event")
    with contained("watch-event"):
        cached.feed(CLUSTERS, {"metadata": {"namespace": "default", "name": "bad", "resourceVersion": "7"}}, False)
    assert (cached.version(("default", "bad")), errors("watch-event")) == ("7", before + 1)


@pytest.mark.slow
def test_a_fixed_release_reaches_members_that_all_exit_on_the_same_entry() -> None:
    world = settled(3)
    for claim in world.of(CLAIMS):
        world.refusals[claim["metadata"]["uid"]] = (72, "log entry 9 (Put by 'app') cannot be applied: KeyError")
        world.objects.pop((PODS.plural, f"{claim['metadata']['name'].removeprefix('data-')}-0"))
    run(world, 20)
    assert "log entry 9" in str(world.status)
    edit(world, version="0.10.1")
    run(world, 100)
    assert [pod["spec"]["containers"][0]["image"][-6:] for pod in world.of(PODS)] == ["0.10.1"] * 3
