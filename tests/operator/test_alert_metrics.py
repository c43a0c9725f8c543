"""The operator's metrics distinguish an outage from planned downtime, on the in-memory model."""

from __future__ import annotations

import math

import pytest
from raftkv_operator import metrics
from raftkv_operator.decide.decisions import Rest
from raftkv_operator.observe.interfaces import KubeError

from tests.support.operator.world import NAME, NAMESPACE, World, sample, settled


def gauge(name: str, **labels: str) -> float | None:
    labels |= {"namespace": NAMESPACE, "cluster": NAME}
    return metrics.REGISTRY.get_sample_value(f"raftkv_operator_cluster_{name}", labels)


def check_downtime_is_planned(world: World) -> None:
    loop, expected_without_quorum = world.operator(), set()
    for _ in range(500):
        if isinstance(world.step(loop).decision, Rest):
            break
        if gauge("quorum_margin") == -1:
            expected_without_quorum.add(gauge("quorum_expected"))
    assert expected_without_quorum == {0}
    assert (gauge("quorum_margin"), gauge("quorum_expected")) == (1, 1)


@pytest.mark.slow
def test_the_quorum_expected_gauge_is_zero_during_bootstrap_or_a_restore_in_place() -> None:
    world = World()
    world.apply(settled(3).cluster["spec"])
    check_downtime_is_planned(world)
    world.backups.places.add("s3://backups/old.db")
    source = {"from": {"s3": {"bucket": "backups", "path": "old.db"}}}
    world.apply({**world.cluster["spec"], "recovery": {"clusterID": world.status["clusterID"], "backTo": source}})
    check_downtime_is_planned(world)


def test_an_unparsable_spec_sets_the_metric_of_the_stalled_condition() -> None:
    world = settled(3)
    world.cluster["spec"]["consensus"] = {"electionTimeout": "soon"}
    world.step(world.operator())
    assert world.condition("Stalled")["reason"] == "InvalidSpec"
    assert gauge("condition", type="Stalled", status="True") == 1
    assert math.isnan(gauge("quorum_margin"))


def fail_passes(world, loop, monkeypatch, methods) -> None:
    async def forbidden(*_):
        raise KubeError(403, "Forbidden", "the Role was deleted")

    for method in methods:
        monkeypatch.setattr(loop.kube, method, forbidden)
    for _ in range(5):
        assert world.step(loop).error
    monkeypatch.undo()


@pytest.mark.parametrize("methods", [("select",), ("select", "merge"), ("select", "get")])
def test_j20_a_cluster_that_cannot_be_observed_exports_no_stale_health(methods, monkeypatch) -> None:
    world = settled(3)
    loop = world.settle()
    fail_passes(world, loop, monkeypatch, methods)
    assert math.isnan(gauge("quorum_margin")) and math.isnan(gauge("ready_replicas"))
    assert gauge("condition", type="Available", status="Unknown") == 1
    assert not gauge("condition", type="Ready", status="True")
    world.settle(loop)
    assert (gauge("quorum_margin"), gauge("condition", type="Available", status="True")) == (1, 1)


def test_j20_a_missing_quorum_stays_exported_while_the_cluster_cannot_be_observed(monkeypatch) -> None:
    world = World(sample(3))
    loop = world.operator()
    world.step(loop)
    fail_passes(world, loop, monkeypatch, ("select",))
    assert gauge("quorum_margin") == -1


def test_the_reason_for_unavailability_is_exported_only_while_it_applies() -> None:
    world = settled(1)
    for replicas, expected in ((0, 1), (1, None)):
        world.scale(replicas)
        world.settle()
        assert gauge("unavailable", reason="Hibernated") == expected
