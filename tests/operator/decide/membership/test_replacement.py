"""J1 to J11: replacement is a last resort, requires evidence about the disk or host, and can be cancelled."""

from __future__ import annotations

from datetime import timedelta
from typing import Any

import pytest
from raftkv_operator.api import constants
from raftkv_operator.api.types import Object
from raftkv_operator.loop import ClusterLoop
from raftkv_operator.observe.interfaces import (
    CLAIMS,
    CLUSTERS,
    DISRUPTION_BUDGETS,
    NODES,
    PERSISTENT_VOLUMES,
    PODS,
    STATEFUL_SETS,
    KubeError,
    Resource,
)

from tests.support.operator.advised_user import AdvisedUser
from tests.support.operator.fakes import FakeKube
from tests.support.operator.hosts import HOSTS
from tests.support.operator.world import NAME, World, copy_of, raft_voters, sample, settled

pytestmark = pytest.mark.slow

HOUR = timedelta(hours=1)


def numbers(world: World) -> list[int]:
    """Returns the member numbers in use."""
    return [member["number"] for member in world.status["identity"]["members"]]


def run_for(world: World, loop: ClusterLoop, duration: timedelta, passes: int = 30) -> None:
    """Advances the clock while the operator runs."""
    for _ in range(passes):
        world.now += duration / passes
        world.step(loop)


def disk_uuids(world: World) -> dict[str, str]:
    """Returns the disk UUID of each claim."""
    return {claim["metadata"]["name"]: world.disks[claim["metadata"]["uid"]].uuid for claim in world.of(CLAIMS)}


def start_slowly(world: World, loop: ClusterLoop) -> None:
    """Delays the scheduling of new pods by half a minute, then runs the operator until it is idle."""
    for host in HOSTS:
        world.cordon(host)
    for _ in range(30):
        world.step(loop)
    for host in HOSTS:
        world.cordon(host, unschedulable=False)
    world.settle(loop)
    world.check_settled()


@pytest.mark.parametrize("medium", ["PersistentMemory", "Disk"])
def test_j1_a_member_with_a_local_disk_on_a_drained_host_is_not_replaced(medium: str) -> None:
    world = World({**sample(3), "logBuffer": {**sample()["logBuffer"], "medium": medium}})
    if medium == "Disk":
        world.cluster["spec"]["logBuffer"].pop("source")
        world.local_disks = True
    loop = world.settle()
    world.keep_hosts(*HOSTS[:3])
    before, host = disk_uuids(world), world.host_of(f"{NAME}-2")
    world.drain(host)
    run_for(world, loop, HOUR)
    assert numbers(world) == [1, 2, 3]
    assert "1 node(s) were unschedulable" in world.status["message"]
    world.cordon(host, unschedulable=False)
    world.settle(loop)
    world.check_settled()
    assert disk_uuids(world) == before


def test_j1_an_image_pull_failure_causes_no_replacement() -> None:
    world = settled(3)
    loop, before = world.operator(), disk_uuids(world)
    world.bad_versions.add("0.10.9")
    world.apply({**sample(3), "version": "0.10.9"})
    run_for(world, loop, HOUR)
    assert numbers(world) == [1, 2, 3]
    world.apply({**sample(3), "version": "0.10.2"})
    world.settle(loop)
    world.check_settled()
    assert disk_uuids(world) == before


def test_j1_a_member_stopped_after_a_fatal_startup_error_keeps_its_disk_when_the_spec_is_corrected() -> None:
    world = settled(3)
    loop, before = world.operator(), disk_uuids(world)
    claim = world.get(CLAIMS, f"data-{NAME}-2")
    assert claim is not None
    world.refusals[claim["metadata"]["uid"]] = (constants.EXIT_DURABILITY, "raftkv: found level process")
    run_for(world, loop, HOUR)
    workload = world.get(STATEFUL_SETS, f"{NAME}-2")
    assert workload is not None and workload["spec"]["replicas"] == 0
    world.refusals.clear()
    world.apply({**sample(3), "version": "0.10.1"})
    start_slowly(world, loop)
    assert disk_uuids(world) == before


def test_j6_a_member_stopped_while_the_cluster_is_paused_is_not_replaced() -> None:
    world = settled(3)
    loop, before = world.operator(), disk_uuids(world)
    world.apply({**sample(3), "paused": True})
    workload = world.get(STATEFUL_SETS, f"{NAME}-2")
    assert workload is not None
    workload["spec"]["replicas"] = 0
    world.touch(workload)
    run_for(world, loop, HOUR)
    world.apply(sample(3))
    start_slowly(world, loop)
    assert disk_uuids(world) == before


@pytest.mark.parametrize("way", ["not ready", "removed"])
def test_j2_a_member_with_a_disk_on_a_lost_host_is_replaced_after_the_timeout(way: str) -> None:
    world = World({"replicas": 3, "storage": sample()["storage"]})
    world.local_disks = True
    loop = world.settle()
    host = world.host_of(f"{NAME}-2")
    if way == "removed":
        world.remove_host(host)
    else:
        world.dead_hosts.add(host)
    run_for(world, loop, timedelta(minutes=9))
    assert numbers(world) == [1, 2, 3]
    run_for(world, loop, timedelta(minutes=3))
    assert 4 in numbers(world)


def test_j2_a_node_that_the_operator_cannot_read_is_not_assumed_lost(monkeypatch: pytest.MonkeyPatch) -> None:
    """A namespaced Role cannot read Nodes, so a stuck pod is the only evidence of a lost host."""
    right = FakeKube.get

    async def forbidding(self: FakeKube, resource: Resource, namespace: str, name: str) -> Object | None:
        if resource in (NODES, PERSISTENT_VOLUMES):
            raise KubeError(403, "Forbidden", name)
        return await right(self, resource, namespace, name)

    monkeypatch.setattr(FakeKube, "get", forbidding)
    world = settled(3)
    loop, host = world.operator(), world.host_of(f"{NAME}-2")
    world.dead_hosts.add(host)
    world.objects.pop(("pods", f"{NAME}-2-0"))  # force-deleted
    run_for(world, loop, HOUR)
    assert numbers(world) == [1, 2, 3]
    world.dead_hosts.clear()
    world.settle(loop)
    world.dead_hosts.add(host)
    run_for(world, loop, HOUR)
    assert 4 in numbers(world)


def test_j6_a_brief_host_outage_causes_no_replacement_even_with_a_zero_timeout() -> None:
    world = World({**sample(3), "nodeLossPolicy": {"replaceAfter": "0s"}})
    loop = world.settle()
    world.dead_hosts.add(world.host_of(f"{NAME}-2"))
    run_for(world, loop, timedelta(seconds=20))
    assert "missingSince" in world.status["members"][1]
    world.dead_hosts.clear()
    world.settle(loop)
    world.check_settled()
    assert numbers(world) == [1, 2, 3]


@pytest.mark.parametrize("early", [False, True])
def test_j6_the_replacement_timeout_restarts_when_the_quorum_returns(early: bool) -> None:
    """All hosts, including the operator's, are down overnight. Two members return before the third.

    The operator starts either before or after they elect a leader.
    """
    world = settled(3)
    loop, hosts = world.operator(), [world.host_of(f"{NAME}-{number}") for number in (2, 1, 3)]
    world.dead_hosts.add(hosts[0])
    run_for(world, loop, timedelta(minutes=5))
    world.dead_hosts.update(hosts)
    world.tick()
    world.now += 10 * HOUR
    world.dead_hosts = {hosts[0]}
    loop = world.operator()
    if early:
        world.step(loop)
        assert world.condition("Available")["status"] == "False"
    world.tick()
    run_for(world, loop, timedelta(minutes=5))
    assert numbers(world) == [1, 2, 3]
    world.dead_hosts.clear()
    world.settle(loop)
    world.check_settled()


def test_j6_an_older_crd_that_prunes_a_member_status_timestamp_causes_no_write_loop(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    right = FakeKube.merge

    async def pruning(self: FakeKube, resource: Resource, namespace: str, name: str, *rest: Any) -> Object:
        await right(self, resource, namespace, name, *rest)
        for member in self.world.status.get("members", ()) if resource is CLUSTERS else ():
            member.pop("missingSince", None)
        return copy_of(self.world.get(resource, name))

    monkeypatch.setattr(FakeKube, "merge", pruning)
    world = settled(3)
    loop = world.operator()
    world.dead_hosts.add(world.host_of(f"{NAME}-2"))
    run_for(world, loop, timedelta(minutes=8))
    world.writes.clear()
    for _ in range(20):
        world.step(loop)
    assert world.writes == []
    run_for(world, loop, timedelta(minutes=4))
    assert 4 in numbers(world), "the replacement timeout still expires"


def three_hosts() -> World:
    """Three members on the only three hosts."""
    world = settled(3)
    for host in HOSTS[3:]:
        world.remove_host(host)
    world.dead_hosts.clear()
    assert [world.host_of(f"{NAME}-{number}") for number in (1, 2, 3)] == list(HOSTS[:3])
    return world


def mark_for_replacement_as_0_1_0(world: World, number: int, word: str) -> None:
    """Marks a member for replacement as 0.1.0 did: cluster identity, StatefulSet at 0, and a new member number."""
    identity = world.status["identity"]
    next(m for m in identity["members"] if m["number"] == number)["condemned"] = word
    workload = world.get(STATEFUL_SETS, f"{NAME}-{number}")
    assert workload is not None
    workload["spec"]["replicas"] = 0
    world.touch(workload)
    identity["members"].append({"number": identity["nextNumber"]})
    identity["nextNumber"] += 1
    world.touch(world.cluster)


def test_j5_a_returning_member_restores_the_quorum_even_if_marked_for_replacement() -> None:
    """A member is marked for replacement while its host is down. That host returns after a second host is lost.

    Two of three disks are then intact. The empty replacement must not take the host from the returning member.
    """
    world = three_hosts()
    loop, before = world.operator(), disk_uuids(world)
    world.dead_hosts.add(HOSTS[1])
    run_for(world, loop, timedelta(minutes=6))
    mark_for_replacement_as_0_1_0(world, 2, "Gone")
    run_for(world, loop, timedelta(minutes=6))
    world.remove_host(HOSTS[2])
    run_for(world, loop, timedelta(minutes=6))
    assert world.status["quorum"] == "Lost"
    world.dead_hosts.discard(HOSTS[1])
    run_for(world, loop, timedelta(minutes=6))
    assert world.status["quorum"] == "Critical"
    assert disk_uuids(world)[f"data-{NAME}-2"] == before[f"data-{NAME}-2"]
    assert "host" in world.status["message"]
    world.dead_hosts.discard(HOSTS[3])
    world.add_host(HOSTS[3], {})
    world.settle(loop)
    assert 2 in numbers(world) and 3 not in numbers(world)


@pytest.mark.parametrize("word", ["Gone", "Absent"])
def test_j7_a_manually_started_voter_keeps_running_despite_being_marked_for_replacement(word: str) -> None:
    world = three_hosts()
    loop = world.operator()
    mark_for_replacement_as_0_1_0(world, 2, word)
    world.apply({**sample(3), "paused": True})
    workload = world.get(STATEFUL_SETS, f"{NAME}-2")
    assert workload is not None
    workload["spec"]["replicas"] = 1
    world.remove_host(HOSTS[2])
    run_for(world, loop, HOUR)
    assert world.status["quorum"] == "Critical"
    world.apply(sample(3))
    for _ in range(60):
        world.step(loop)
        assert world.host_of(f"{NAME}-2") == HOSTS[1]
    assert world.status["quorum"] == "Critical"


def test_j5_the_cluster_keeps_three_voters_when_a_member_with_a_missing_log_buffer_is_replaced() -> None:
    world = settled(3)
    loop = world.operator()
    claim = world.get(CLAIMS, f"data-{NAME}-2")
    assert claim is not None
    world.refusals[claim["metadata"]["uid"]] = (constants.EXIT_ABSENT, "raftkv: the log buffer is missing")
    (raft,) = world.clusters.values()
    run_for(world, loop, timedelta(minutes=11), passes=60)
    assert len(raft_voters(raft)) == 3
    world.settle(loop)
    world.check_settled()
    assert numbers(world) == [1, 3, 4]
    assert any(e["reason"] == "ReplacingMember" and e["type"] == "Warning" for e in world.events)


def test_j5_a_failed_member_frees_its_host_if_no_other_host_can_run_its_replacement() -> None:
    world = three_hosts()
    loop = world.operator()
    claim = world.get(CLAIMS, f"data-{NAME}-2")
    assert claim is not None
    world.refusals[claim["metadata"]["uid"]] = (constants.EXIT_ABSENT, "raftkv: the log buffer is missing")
    world.settle(loop)
    world.check_settled()
    assert numbers(world) == [1, 3, 4]


def test_j5_a_pending_replacement_is_cancelled_when_the_member_returns() -> None:
    world = three_hosts()
    loop, before = world.operator(), disk_uuids(world)
    world.dead_hosts.add(HOSTS[1])
    run_for(world, loop, timedelta(minutes=12))
    run_for(world, loop, timedelta(seconds=10))
    assert numbers(world) == [1, 2, 3, 4]
    assert f"No host can run {NAME}-4" in world.status["message"]
    world.dead_hosts.clear()
    world.settle(loop)
    world.check_settled()
    assert disk_uuids(world) == before


def test_j2_a_member_with_a_drained_log_buffer_moves_when_its_host_is_deleted() -> None:
    world = settled(3)
    loop, before, host = world.operator(), disk_uuids(world), world.host_of(f"{NAME}-2")
    world.drain(host)
    run_for(world, loop, timedelta(minutes=2))
    world.remove_host(host)
    world.settle(loop)
    world.check_settled()
    assert disk_uuids(world) == before
    assert world.host_of(f"{NAME}-2") not in ("", host)


def test_j3_a_member_with_an_undrained_log_buffer_waits_for_its_host() -> None:
    world = settled(3)
    loop, before, host = world.operator(), disk_uuids(world), world.host_of(f"{NAME}-2")
    world.remove_host(host)
    run_for(world, loop, timedelta(minutes=5))
    assert world.condition("LogBufferReady")["reason"] == "LogBufferAbsent"
    world.dead_hosts.clear()
    world.add_host(host, {})
    world.settle(loop)
    world.check_settled()
    assert disk_uuids(world) == before and world.host_of(f"{NAME}-2") == host


# --- a disk that goes when its pod stops ---


def delete_claim(world: World, number: int) -> None:
    """Simulates ``kubectl delete pvc``. The claim stays Terminating while the pod runs."""
    claim = world.get(CLAIMS, f"data-{NAME}-{number}")
    assert claim is not None
    world.end_claim(claim)


def test_j8_the_only_member_is_not_restarted_while_its_claim_is_being_deleted() -> None:
    world = settled(1)
    loop = world.operator()
    delete_claim(world, 1)
    world.apply({**sample(1), "version": "0.10.1"})
    world.step(loop)
    world.settle(loop)
    world.check_settled()
    assert numbers(world) == [2], "a replacement took over the vote and the data"
    (event,) = [e for e in world.events if e["reason"] == "ReplacingMember"]
    assert "its claim is being deleted" in event["message"]


def test_j8_evictions_are_blocked_while_a_claim_is_being_deleted() -> None:
    world = three_hosts()
    loop = world.operator()
    delete_claim(world, 2)
    run_for(world, loop, timedelta(minutes=1))
    (budget,) = world.of(DISRUPTION_BUDGETS)
    assert budget["spec"]["maxUnavailable"] == 0
    assert f"Add a Kubernetes node with storage for {NAME}-4" in world.status["message"]


def test_j8_a_member_is_not_hibernated_while_its_claim_is_being_deleted() -> None:
    world = settled(1)
    loop = world.operator()
    delete_claim(world, 1)
    world.scale(0)
    for _ in range(20):
        world.step(loop)
    assert world.host_of(f"{NAME}-1")
    assert world.status["remedy"]["action"] == "RetainVolumes"
    AdvisedUser(world).run(world.status["remedy"]["command"])
    world.step(world.operator())
    assert "Set spec.replicas above 0" in world.status["message"]
    world.scale(1)
    world.settle(loop)
    world.check_settled()


def test_j8_a_member_with_a_fatal_startup_error_is_replaced_if_its_pvc_is_being_deleted() -> None:
    world = settled(3)
    loop = world.operator()
    claim = world.get(CLAIMS, f"data-{NAME}-2")
    assert claim is not None
    world.refusals[claim["metadata"]["uid"]] = (constants.EXIT_USAGE, "raftkv: unknown flag")
    delete_claim(world, 2)
    world.settle(loop)
    assert numbers(world) == [1, 3, 4]


@pytest.mark.parametrize("joined", [False, True])
def test_j9_scale_in_first_removes_members_whose_claims_are_being_deleted(joined: bool) -> None:
    world = settled(3)
    loop = world.operator()
    for number in (1, 2, 3):
        delete_claim(world, number)
    world.scale(5)
    (raft,) = world.clusters.values()
    while (5 not in {i.number for i, _ in raft.members.values()}) if joined else (len(world.of(CLAIMS)) < 6):
        world.step(loop)
    world.scale(3)
    world.settle(loop)
    world.check_settled()
    assert not {1, 2, 3} & set(numbers(world))


# --- a person's word ---


def blocked() -> World:
    """Returns three members on two hosts. Anti-affinity was relaxed, but the two old pods still block the third."""
    world = three_hosts()
    world.remove_host(HOSTS[2])
    world.dead_hosts.clear()
    disk = next(d for d in world.disks.values() if d.ring == HOSTS[2])
    disk.ring = ""
    world.apply({**sample(3), "scheduling": {"antiAffinity": "Preferred"}})
    return world


def test_j10_a_restart_that_would_interrupt_the_quorum_is_reported_and_runs_once_approved_by_annotation() -> None:
    world = blocked()
    loop = world.operator()
    run_for(world, loop, timedelta(minutes=2))
    message = world.status["message"]
    assert "kubectl annotate --overwrite" in message and "raftkv.dev/restart=" in message, message
    word = message.partition("raftkv.dev/restart=")[2].split()[0]
    member = word.rpartition("-")[0]
    assert len(world.of(PODS)) == 3 and not world.host_of(f"{NAME}-3")
    world.cluster["metadata"]["annotations"] = {"raftkv.dev/restart": word}
    world.touch(world.cluster)
    world.settle(loop)
    world.check_settled()
    reasons = [event["reason"] for event in world.events if member in event["message"]]
    assert reasons.index("ClusterPauses") < reasons.index("MemberRestarted")
    # The annotation stays in the manifest, as under GitOps, and approves no later restart.
    world.events.clear()
    world.apply({**world.cluster["spec"], "version": "0.10.1"})
    world.settle(loop)
    assert not any(event["reason"] == "ClusterPauses" for event in world.events)


@pytest.mark.parametrize("word", ["demo-2-0000000000000000", "demo-2", "2", ""])
def test_j10_no_member_is_restarted_if_the_restart_approval_annotation_has_the_wrong_value(word: str) -> None:
    world = blocked()
    world.cluster["metadata"]["annotations"] = {"raftkv.dev/restart": word}
    loop, pods = world.operator(), {world.get(PODS, f"{NAME}-{n}-0")["metadata"]["uid"] for n in (1, 2)}
    run_for(world, loop, HOUR)
    assert pods <= {pod["metadata"]["uid"] for pod in world.of(PODS)}
