"""The status reports every request in the spec that has no effect."""

from __future__ import annotations

import pytest

from tests.support.operator.world import World, sample, settled

WRONG_ID = "00000000000000ff"


def run(world, passes=5):
    loop = world.operator()
    for _ in range(passes):
        world.step(loop)


def warnings(world):
    return [event["message"] for event in world.events if event["reason"] == "RequestIgnored"]


def has_notice(world):
    return any(one["type"] == "SpecApplied" and one["status"] == "False" for one in world.status["conditions"])


@pytest.mark.slow
@pytest.mark.parametrize(
    ("change", "text"),
    [
        (
            {"recovery": {"clusterID": WRONG_ID, "member": "demo-1"}},
            f"recovery is ignored: its clusterID is {WRONG_ID}",
        ),
        ({"recovery": {"clusterID": WRONG_ID, "backTo": {"backup": "nightly"}}}, "recovery is ignored"),
        ({"bootstrap": {"identity": f"Adopt {WRONG_ID}"}}, "identity is ignored"),
        ({"bootstrap": {"identity": f"Supersede {WRONG_ID}"}}, "identity is ignored"),
        ({"bootstrap": {"identity": "New"}}, "identity is ignored"),
        ({"options": {"extraArgs": ["--snapshot-count=10"]}}, "--snapshot-count is ignored"),
        ({"replaceMembers": [WRONG_ID]}, f"no member has the ID {WRONG_ID}"),
        ({"consensus": {"leaderPreference": ["zone-x", "zone-a", "Writers"]}}, "leaderPreference zone-x is ignored"),
        ({"consensus": {"moveLeader": {"memberID": WRONG_ID, "term": 999}}}, "applies only to term 999"),
    ],
)
def test_a_spec_field_without_effect_causes_one_warning_and_stays_in_the_status_until_it_is_removed(change, text):
    world = settled(3)
    world.apply({**sample(3), **change})
    world.settle()
    run(world)
    assert text in world.status["message"] and text in world.condition("SpecApplied")["message"]
    assert len(warnings(world)) == 1
    assert world.condition("Ready")["status"] == "True"
    world.apply(sample(3))
    world.settle()
    assert not has_notice(world) and "ignored" not in world.status["message"]


def test_a_wrong_cluster_id_in_spec_recovery_is_reported_while_the_quorum_is_lost():
    world = settled(3)
    world.dead_hosts |= {world.host_of("demo-1"), world.host_of("demo-2")}
    world.apply({**sample(3), "recovery": {"clusterID": WRONG_ID, "member": "demo-3"}})
    run(world)
    assert world.condition("Available")["status"] == "False"
    assert f"but this cluster is {world.status['clusterID']}" in world.status["message"]


def test_a_completed_recovery_request_left_in_the_spec_is_reported_and_causes_a_warning_only_if_edited():
    world = settled(1)
    world.backups.places.add("s3://backups/monday.db")
    old = world.status["clusterID"]

    def back_to(path):
        world.apply(
            {
                **sample(1),
                "recovery": {"clusterID": old, "backTo": {"from": {"s3": {"bucket": "backups", "path": path}}}},
            }
        )
        world.settle()

    back_to("monday.db")
    assert f"cluster {old} was already replaced" in world.status["message"]
    assert not warnings(world)
    back_to("tuesday.db")
    assert f"set clusterID to {world.status['clusterID']}" in warnings(world)[0]


def test_spec_recovery_is_reported_as_ignored_while_the_cluster_is_hibernated():
    world = settled(1)
    world.apply({**sample(0), "recovery": {"clusterID": world.status["clusterID"], "member": "demo-1"}})
    world.settle()
    assert "spec.recovery is ignored: the cluster is hibernated" in world.status["message"]


@pytest.mark.slow
def test_completed_bootstrap_and_member_replacement_requests_are_not_reported_as_ignored():
    spec = {**sample(3), "bootstrap": {"identity": "New"}}
    world = World(spec)
    world.settle()
    world.apply({**spec, "replaceMembers": [world.status["members"][0]["id"]]})
    world.settle()
    assert not has_notice(world) and not warnings(world)


def test_the_log_buffer_size_is_reported_as_ignored_if_the_medium_is_disk():
    world = World({"replicas": 1, "logBuffer": {"medium": "Disk", "size": "32Mi", "drain": {"size": "8Mi"}}})
    run(world, passes=1)
    assert world.condition("SpecApplied")["message"] == "spec.logBuffer.size is ignored: medium Disk has no log buffer"
