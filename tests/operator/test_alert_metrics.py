"""The operator's metrics distinguish an outage from planned downtime, on the in-memory model."""

from __future__ import annotations

from raftkv_operator import metrics
from raftkv_operator.decide import Rest

from tests.support.operator.world import NAME, NAMESPACE, World, settled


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
