"""The disruption budget of a cluster with one voter, which has the only copy of the data."""

from __future__ import annotations

from datetime import timedelta

import pytest
from raftkv_operator.api.types import Object
from raftkv_operator.observe.interfaces import DISRUPTION_BUDGETS, NODES, PERSISTENT_VOLUMES, PODS, KubeError, Resource

from tests.support.operator.fakes import FakeKube
from tests.support.operator.hosts import HOST_BUDGETS, HOSTS, NODE_REQUESTS
from tests.support.operator.log_buffers import BUFFERS, edit, numbers, pod_uids, run
from tests.support.operator.member_faults import claim_uid
from tests.support.operator.world import World, sample, settled

BY_NAME = {"matchFields": [{"key": "metadata.name", "operator": "In", "values": [HOSTS[0]]}]}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("local_disk", "buffer", "policy", "if_ready", "if_crashed"),
    [
        (True, "disk", "Auto", False, False),
        (True, "disk", "Allow", True, True),
        (False, "disk", "Auto", True, True),
        (False, "disk", "Block", False, False),
        (False, "memory", "Auto", True, False),
        (False, "pmem", "Auto", True, False),
        (False, "claim", "Auto", True, False),
    ],
)
def test_the_only_voter_may_be_evicted_if_its_data_can_move_with_the_pod(
    local_disk: bool, buffer: str, policy: str, if_ready: bool, if_crashed: bool
) -> None:
    world = World({**sample(1), "logBuffer": BUFFERS[buffer], "disruptionBudget": {"singleVoter": policy}})
    world.local_disks = local_disk
    world.settle()
    assert world.may_evict(world.pod_of(1)) == if_ready
    world.refusals[claim_uid(world, 1)] = (1, "failed")
    run(world, 4)
    assert world.may_evict(world.pod_of(1)) == if_crashed


@pytest.mark.slow
def test_an_unreadable_persistent_volume_object_blocks_evictions_but_not_rollouts(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    world, get = settled(1), FakeKube.get

    async def forbidding(self: FakeKube, resource: Resource, namespace: str, name: str) -> Object | None:
        if resource is PERSISTENT_VOLUMES:
            raise KubeError(403, "Forbidden", name)
        return await get(self, resource, namespace, name)

    monkeypatch.setattr(FakeKube, "get", forbidding)
    world.settle()
    assert not world.may_evict(world.pod_of(1))
    before = pod_uids(world)
    edit(world, pod={"annotations": {"edit": "1"}})
    world.settle()
    assert pod_uids(world) != before


@pytest.mark.slow
def test_a_spec_edit_restarts_the_only_voter_with_a_local_disk_unless_its_host_is_cordoned() -> None:
    world = settled(1, local_disks=True)
    before = pod_uids(world)
    world.writes.clear()
    world.cordon(HOSTS[0])
    edit(world, pod={"annotations": {"edit": "1"}})
    run(world, 5)
    assert pod_uids(world) == before
    assert world.status["message"].endswith(f"its disk is on host {HOSTS[0]}, which is cordoned")
    world.cordon(HOSTS[0], unschedulable=False)
    world.settle()
    assert pod_uids(world) != before
    assert not [write for write in world.writes if "merge PodDisruptionBudget" in write]


@pytest.mark.parametrize(
    "source",
    [
        {"hostPath": {"path": "/data"}},
        {"local": {"path": "/data"}},
        {"nodeAffinity": {"required": {"nodeSelectorTerms": [BY_NAME]}}},
    ],
)
def test_a_local_volume_without_hostname_affinity_still_prevents_eviction_of_the_only_voter(
    source: Object,
) -> None:
    world = settled(1, local_disks=True)
    before = pod_uids(world)
    for volume in world.of(PERSISTENT_VOLUMES):
        del volume["spec"]["nodeAffinity"]
        volume["spec"].update(source)
    world.cordon(HOSTS[0])
    edit(world, pod={"annotations": {"edit": "1"}})
    run(world, 5)
    assert pod_uids(world) == before and not world.may_evict(world.pod_of(1))


def test_excluding_a_host_replaces_the_only_voter_if_its_disk_is_node_local() -> None:
    world = settled(1, local_disks=True)
    world.cordon(HOSTS[0])
    edit(world, scheduling={"leaveHosts": [HOSTS[0]]})
    world.settle()
    assert numbers(world) == [2]
    assert not world.may_evict(world.pod_of(2))


@pytest.mark.slow
@pytest.mark.parametrize("policy", ["Allow", "Block"])
def test_three_voters_get_min_available_2_regardless_of_the_single_voter_policy(policy: str) -> None:
    world = settled(1)
    edit(world, disruptionBudget={"singleVoter": policy})
    world.settle()
    world.scale(3)
    world.settle()
    (budget,) = world.of(DISRUPTION_BUDGETS)
    assert (budget["spec"]["minAvailable"], budget["spec"].get("unhealthyPodEvictionPolicy")) == (2, None)


@pytest.fixture
def namespaced(monkeypatch: pytest.MonkeyPatch) -> World:
    """A single member on a local disk, whose operator may read neither Nodes nor PersistentVolumes."""

    def forbid(verb: str) -> None:
        allowed = getattr(FakeKube, verb)

        async def read(self: FakeKube, resource: Resource, *args: str) -> object:
            if resource in (NODES, PERSISTENT_VOLUMES):
                raise KubeError(403, "Forbidden", "the operator is limited to namespaces")
            return await allowed(self, resource, *args)

        monkeypatch.setattr(FakeKube, verb, read)

    forbid("get")
    forbid("select")
    return settled(1, local_disks=True)


@pytest.mark.slow
@pytest.mark.parametrize("crashed", [False, True])
def test_a_namespace_scoped_operator_does_not_restart_the_only_voter_while_its_host_is_cordoned(
    namespaced: World, crashed: bool
) -> None:
    world, before = namespaced, pod_uids(namespaced)
    if crashed:
        world.refusals[claim_uid(world, 1)] = (1, "crashed")
    world.cordon(HOSTS[0])
    edit(world, pod={"annotations": {"edit": "1"}})
    run(world, 40)
    assert pod_uids(world) == before and (crashed or "may be cordoned" in world.status["message"])
    (request,) = world.of(NODE_REQUESTS)
    assert not request["spec"]["containers"][0].get("resources")
    world.cordon(HOSTS[0], False)
    run(world, 15)
    assert pod_uids(world) != before and not world.of(NODE_REQUESTS)


def test_the_only_voter_is_not_restarted_based_on_a_stale_check_that_its_host_is_schedulable(namespaced: World) -> None:
    world, before = namespaced, pod_uids(namespaced)
    edit(world, pod={"annotations": {"edit": "1"}})
    for _ in range(5):
        if not world.of(NODE_REQUESTS):
            run(world, 1)
    world.run_hosts()
    assert world.of(NODE_REQUESTS)[0]["spec"]["nodeName"] == HOSTS[0]
    world.now += timedelta(minutes=1)
    world.cordon(HOSTS[0])
    run(world, 10)
    assert pod_uids(world) == before


def test_the_only_voter_restarts_only_by_opt_in_if_the_pod_that_checks_for_a_cordon_cannot_be_created(
    namespaced: World,
) -> None:
    world, before = namespaced, pod_uids(namespaced)
    world.refused["create Pod demo-1-node-request"] = KubeError(403, "Forbidden", "exceeded quota")
    edit(world, pod={"annotations": {"edit": "1"}})
    run(world, 20)
    assert pod_uids(world) == before and "exceeded quota" in world.status["message"]
    edit(world, disruptionBudget={"singleVoter": "Allow"})
    world.settle()
    assert pod_uids(world) != before


@pytest.mark.slow
@pytest.mark.parametrize("is_namespaced", [False, True])
@pytest.mark.parametrize("passes", range(9))
def test_a_node_drain_is_blocked_even_if_it_starts_during_a_restart_of_the_only_voter(
    request: pytest.FixtureRequest, is_namespaced: bool, passes: int
) -> None:
    world = request.getfixturevalue("namespaced") if is_namespaced else settled(1, local_disks=True)
    world.start_time = world.stop_time = timedelta(seconds=2)
    before = pod_uids(world)
    edit(world, pod={"annotations": {"edit": "1"}})
    run(world, passes)
    world.cordon(HOSTS[0])
    for _ in range(12):
        staying = [pod for pod in world.pods_on(HOSTS[0]) if "deletionTimestamp" not in pod["metadata"]]
        assert world.is_held(HOSTS[0]) or not all(map(world.may_evict, staying))
        run(world, 1)
        world.now += timedelta(seconds=15)
    if not world.pods_on(HOSTS[0]):
        assert f"kubectl uncordon {HOSTS[0]}" in world.status["message"]
    world.cordon(HOSTS[0], False)
    world.settle()
    assert pod_uids(world) != before and not world.of(NODE_REQUESTS) and not world.of(HOST_BUDGETS)


@pytest.mark.slow
@pytest.mark.parametrize("replicas", [1, 3])
def test_a_hibernating_cluster_allows_evictions_only_while_it_has_no_pods(replicas: int) -> None:
    world = settled(replicas, local_disks=True)
    world.stop_time = timedelta(seconds=5)
    loop, (budget,) = world.operator(), world.of(DISRUPTION_BUDGETS)
    world.scale(0)
    for _ in range(20):
        world.step(loop)
        stopping = any("deletionTimestamp" in pod["metadata"] for pod in world.of(PODS))
        assert not stopping or budget["spec"]["maxUnavailable"] == 0
    assert not world.of(PODS) and budget["spec"]["maxUnavailable"] == 1
    world.scale(replicas)
    while not world.of(PODS):
        world.step(loop)
    assert budget["spec"]["maxUnavailable"] == 0
