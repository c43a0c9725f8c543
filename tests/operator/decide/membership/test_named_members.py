"""Replacement and leadership transfer on request. Requests use member IDs, so they are harmless if left in Git."""

from __future__ import annotations

from copy import deepcopy

import pytest
from raftkv_operator.api.types import Object
from raftkv_operator.kubectl import edits
from raftkv_operator.loop import ClusterLoop
from raftkv_operator.observe.interfaces import CLAIMS, PODS

from tests.support.operator.world import NAME, World, raft_voters, settled


def ids(world: World) -> dict[str, str]:
    return {one["name"]: one.get("id", "") for one in world.status["members"]}


def follower(world: World) -> str:
    return next(str(one["name"]) for one in world.status["members"] if one["role"] == "Voter")


def edit(world: World, made: edits.Edit) -> None:
    spec = deepcopy(world.cluster["spec"])
    for name, value in made.patch["spec"].items():
        spec[name] = {**spec.get(name, {}), **value} if isinstance(value, dict) else value
    world.apply(spec)


def steps(world: World, loop: ClusterLoop, count: int) -> None:
    for _ in range(count):
        world.step(loop)


def crashes(world: World, name: str) -> None:
    """Puts the member in a crash loop, which alone does not justify a replacement."""
    claim: Object = world.get(CLAIMS, f"data-{name}") or pytest.fail()
    world.refusals[claim["metadata"]["uid"]] = (70, "an internal error")
    world.objects.pop((PODS.plural, f"{name}-0"))


@pytest.mark.slow
@pytest.mark.parametrize(("size", "leads"), [(1, True), (3, True), (3, False), (5, False)])
def test_a_running_member_is_replaced_without_reducing_the_live_voters(size: int, leads: bool) -> None:
    world = settled(size)
    name, before = world.status["leader"] if leads else follower(world), ids(world)
    edit(world, edits.replace_members(world.cluster, [name]))
    loop, (raft,) = world.operator(), world.clusters.values()
    said = set()
    for _ in range(80):
        world.step(loop)
        said.add(world.status["phase"])
        assert len(raft_voters(raft)) == len(world.live_voters(raft)) == size
    world.settle(loop)
    world.check_settled()
    assert {*ids(world)} == {*before, f"{NAME}-{size + 1}"} - {name}, "the stale ID in the spec has no effect"
    (told,) = [event["message"] for event in world.events if event["reason"] == "ReplacingMember"]
    assert f"{name}: it is listed in spec.replaceMembers" in told and "Updating" in said


@pytest.mark.slow
def test_members_listed_for_replacement_are_replaced_one_at_a_time() -> None:
    world = settled(3)
    edit(world, edits.replace_members(world.cluster, ["1", "2", "3"]))
    loop, (raft,) = world.operator(), world.clusters.values()
    for _ in range(200):
        world.step(loop)
        assert len(world.live_voters(raft)) == 3 and len(raft.members) <= 4
    assert {*ids(world)} == {f"{NAME}-{number}" for number in (4, 5, 6)}


@pytest.mark.slow
def test_among_members_listed_for_replacement_the_failed_member_is_replaced_first() -> None:
    world = settled(3)
    loop = world.operator()
    crashes(world, f"{NAME}-3")
    steps(world, loop, 5)
    edit(world, edits.replace_members(world.cluster, ["2", "3"]))
    world.settle(loop)
    told = [event["message"] for event in world.events if event["reason"] == "ReplacingMember"]
    assert [f"replace {NAME}-3" in text for text in told] == [True, False]
    assert {*ids(world)} == {f"{NAME}-{number}" for number in (1, 4, 5)}


@pytest.mark.slow
def test_a_requested_replacement_waits_while_another_member_is_down() -> None:
    world = settled(3)
    loop, before = world.operator(), ids(world)
    down = world.host_of(f"{NAME}-3")
    world.dead_hosts.add(down)
    steps(world, loop, 5)
    edit(world, edits.replace_members(world.cluster, ["2"]))
    steps(world, loop, 20)
    assert ids(world) == before
    assert f"Waiting for {NAME}-3: host {down} is not ready" in world.status["message"]
    world.dead_hosts.remove(down)
    world.settle(loop)
    assert f"{NAME}-2" not in ids(world)


def test_the_status_reports_that_a_replacement_waits_for_healthy_members() -> None:
    world = settled(3)
    loop = world.operator()
    world.bad_versions.add(world.spec.version)  # its image cannot be pulled any more
    world.objects.pop((PODS.plural, f"{follower(world)}-0"))
    steps(world, loop, 3)
    edit(world, edits.replace_members(world.cluster, [world.status["leader"]]))
    steps(world, loop, 5)
    assert f"all other members to be healthy before replacing {world.status['leader']}" in world.status["message"]


def test_cancelling_a_replacement_keeps_the_member() -> None:
    world = settled(3)
    loop, before = world.operator(), ids(world)
    edit(world, edits.replace_members(world.cluster, ["2"]))
    while world.get(CLAIMS, f"data-{NAME}-4") is None:
        world.step(loop)
    edit(world, edits.replace_members(world.cluster, [], ["2"]))
    world.settle(loop)
    world.check_settled()
    assert ids(world) == before


@pytest.mark.slow
def test_stale_member_ids_in_the_spec_do_not_affect_a_recreated_cluster() -> None:
    world = settled(3)
    world.cluster["spec"]["storage"]["retentionPolicy"]["whenDeleted"] = "Delete"
    edit(world, edits.replace_members(world.cluster, ["2"]))
    edit(world, edits.move_leader(world.cluster, [f"{NAME}-3"], {}))
    spec = world.cluster["spec"]
    world.delete_cluster()
    world.settle()
    world.objects.pop(("raftkvclusters", NAME))
    world.clusters.clear()
    world.apply(spec)
    world.settle()
    assert {*ids(world)} == {f"{NAME}-{number}" for number in (1, 2, 3)}
    assert not [event for event in world.events if event["reason"] in ("ReplacingMember", "LeaderMoved")]


def test_the_replace_command_adds_to_the_replacement_list_and_drops_ids_of_former_members() -> None:
    cluster = deepcopy(settled(3).cluster)
    first, second, _ = (one["id"] for one in cluster["status"]["members"])
    cluster["spec"]["replaceMembers"] = ["0123456789abcdef", first]
    made = edits.replace_members(cluster, [f"{NAME}-2-0"])
    assert made.patch == {"spec": {"replaceMembers": sorted([first, second])}}
    assert made.effect.endswith(f"\nkubectl raftkv replace {NAME} -n default --keep={NAME}-2")
    for members, kept, why in (
        (["1"], [], "needs no change"),
        ([], ["2"], "needs no change"),
        (["9"], [], "not a member"),
        (["x"], [], "not a member"),
    ):
        with pytest.raises(edits.EditRejectedError, match=why):
            edits.replace_members(cluster, members, kept)


def test_move_leader_transfers_leadership_only_once() -> None:
    world = settled(3)
    first, name, (raft,) = world.status["leader"], follower(world), world.clusters.values()
    edit(world, edits.move_leader(world.cluster, [name], {}))
    loop = world.settle()
    assert world.status["leader"] == name
    raft.leader, raft.term = int(ids(world)[first], 16), raft.term + 1
    world.settle(loop)
    assert world.status["leader"] == first, "the transfer is not repeated in a later term"
    assert len([event for event in world.events if event["reason"] == "LeaderMoved"]) == 1


def test_a_leadership_transfer_waits_for_a_target_that_is_down() -> None:
    world = settled(3)
    first, name, loop = world.status["leader"], follower(world), world.operator()
    made, down = edits.move_leader(world.cluster, [name], {}), world.host_of(name)
    world.dead_hosts.add(down)
    steps(world, loop, 5)
    edit(world, made)
    steps(world, loop, 5)
    assert world.status["leader"] == first and f"waiting for {name}" in world.status["message"].lower()
    world.dead_hosts.remove(down)
    world.settle(loop)
    assert world.status["leader"] == name


@pytest.mark.slow
def test_leadership_is_not_transferred_to_a_member_listed_for_replacement() -> None:
    world = settled(3)
    name = follower(world)
    edit(world, edits.move_leader(world.cluster, [name], {}))
    edit(world, edits.replace_members(world.cluster, [name]))
    world.settle()
    assert not [event for event in world.events if event["reason"] == "LeaderMoved"]


def test_move_leader_rejects_an_ineligible_target_with_the_reason() -> None:
    cluster = deepcopy(settled(3).cluster)
    cluster["status"]["members"].append({"name": f"{NAME}-4", "id": "0123456789abcdef", "role": "Standby"})
    by_role = {one["role"]: one["name"] for one in cluster["status"]["members"]}
    for places, why in (
        ([by_role["Leader"]], "already the leader"),
        ([by_role["Standby"]], "is not a voter"),
        ([by_role["Voter"], "zone-a"], "cannot be combined"),
    ):
        with pytest.raises(edits.EditRejectedError, match=why):
            edits.move_leader(cluster, places, {})
    cluster["spec"]["consensus"] = {"leaderPreference": ["zone-a"]}
    assert "may move leadership again" in edits.move_leader(cluster, [by_role["Voter"]], {}).effect
    cluster["spec"]["replaceMembers"] = [one["id"] for one in cluster["status"]["members"]]
    with pytest.raises(edits.EditRejectedError, match="is listed in spec"):
        edits.move_leader(cluster, [by_role["Voter"]], {})
    cluster["status"]["leader"] = ""
    with pytest.raises(edits.EditRejectedError, match="has no leader"):
        edits.move_leader(cluster, [by_role["Voter"]], {})
