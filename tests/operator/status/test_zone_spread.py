"""The default spread of members over zones, and the warning about a zone with a majority of the voters."""

from __future__ import annotations

import pytest
from raftkv_operator.api.pods import LABEL_ZONE, PodSettings
from raftkv_operator.observe.interfaces import NODES

from tests.support.operator.hosts import HOSTS
from tests.support.operator.log_buffers import run, settled_on
from tests.support.operator.world import World


def in_zones(zones: str) -> World:
    """Returns a cluster on the first three of some hosts. Each letter is a host's zone, and `-` is no zone."""
    world = settled_on("disk")
    world.keep_hosts(*HOSTS[: len(zones)])
    for node, zone in zip(world.of(NODES), zones, strict=True):
        node["metadata"]["labels"][LABEL_ZONE] = zone
        if zone == "-":
            del node["metadata"]["labels"][LABEL_ZONE]
    return world


@pytest.mark.parametrize(("zones", "host"), [("ababc", "n5"), ("aaa", "n3"), ("---", "n3")])
def test_a_new_pod_prefers_but_does_not_require_a_zone_without_members(zones: str, host: str) -> None:
    world = in_zones(zones)
    pod = world.pod_of(3)
    world.end_pod(pod)
    assert world.best_host(pod) == host


def test_a_custom_zone_spread_constraint_replaces_the_default_constraint() -> None:
    strict = {"maxSkew": 1, "topologyKey": LABEL_ZONE, "whenUnsatisfiable": "DoNotSchedule"}
    (constraint,) = PodSettings(spread=(strict,)).to_spec({})["topologySpreadConstraints"]
    assert constraint["whenUnsatisfiable"] == "DoNotSchedule"


@pytest.mark.parametrize(
    ("zones", "warns"),
    [("aabc", True), ("aaabc", True), ("abca", False), ("aabb", False), ("aaa--", False), ("---abc", False)],
)
def test_a_voter_majority_in_one_zone_causes_one_warning_event_if_three_zones_exist(zones: str, warns: bool) -> None:
    world = in_zones(zones)
    run(world, 3)
    condition = world.condition("VotersSpread")
    assert (condition["status"], condition["reason"]) == (
        ("False", "MajorityInOneZone") if warns else ("True", "Spread")
    )
    assert [event["type"] for event in world.events if event["reason"] == "MajorityInOneZone"] == ["Warning"] * warns


def test_an_unschedulable_zone_is_ignored_when_checking_voter_spread() -> None:
    world = in_zones("aabc")
    world.cordon(HOSTS[3])
    run(world, 2)
    assert world.condition("VotersSpread")["status"] == "True"
