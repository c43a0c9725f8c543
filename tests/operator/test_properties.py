"""Random histories of edits, member failures, operator crashes and stale decisions.

The in-memory model (``world.py``) raises an error on every unsafe call. The cluster must converge to its spec
once the faults stop.
"""

from __future__ import annotations

import os

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from raftkv_operator.observe.interfaces import CLAIMS, PODS
from raftkv_operator.observe.object_views import PodView

from tests.support.operator.hosts import HOSTS
from tests.support.operator.state_machine import LOG_BUFFERS, MEMBER, OPERATIONS, SETTINGS, ClusterHistory
from tests.support.operator.world import NAME, World, quorum, raft_voters, sample, settled

pytestmark = pytest.mark.slow


def _histories(count: int) -> settings:
    """Settings for `count` histories with LONG=1, and otherwise for a third of them."""
    return settings(max_examples=count if os.environ.get("LONG") else count // 3, **SETTINGS)


HARDSHIPS = st.one_of(
    st.tuples(st.just("pass"), st.integers(1, 12)),
    st.tuples(st.just("wait"), st.integers(1, 12)),
    st.tuples(st.just("scale"), st.integers(1, 5)),
    st.tuples(st.just("hibernate"), st.just(0)),
    st.tuples(st.just("kill_pod"), MEMBER),
    st.tuples(st.just("fail"), MEMBER),
    st.tuples(st.just("lose"), MEMBER),
    st.tuples(st.just("report_missing_buffer"), MEMBER),
    st.tuples(st.just("lose_directory"), MEMBER),
    st.tuples(st.just("edit"), st.integers(1, 3)),
    st.tuples(st.just("roll_back"), st.just(0)),
    st.tuples(st.just("edit_badly"), st.just(0)),
    st.tuples(st.just("share_hosts"), st.just(0)),
    st.tuples(st.just("drain"), MEMBER),
    st.tuples(st.just("uncordon"), MEMBER),
    st.tuples(st.just("leave_host"), MEMBER),
    st.tuples(st.just("name_member"), MEMBER),
    st.tuples(st.just("host_dies"), MEMBER),
    st.tuples(st.just("host_returns"), MEMBER),
    st.tuples(st.just("remove_host"), MEMBER),
    st.tuples(st.just("delete_claim"), MEMBER),
    st.tuples(st.just("change_storage_class"), st.sampled_from([1, 2])),
    st.tuples(st.just("pause"), st.booleans()),
    st.tuples(st.just("stop_manually"), MEMBER),
    st.tuples(st.just("crash_after"), st.integers(1, 6)),
    st.tuples(st.just("decide_and_suspend"), st.just(0)),
    st.tuples(st.just("act_late"), st.just(0)),
)
"""What people and fate do to hosts, disks, images and StatefulSets: the operator may give up only what is lost."""


def _live(
    operations: list[tuple[str, int]],
    replicas: int,
    created: bool,
    hosts: int = len(HOSTS),
    local_disks: bool = False,
) -> World:
    world = settled(replicas, local_disks) if created else World(sample(replicas))
    for host in HOSTS[max(hosts, replicas) :]:
        world.remove_host(host)
    life = ClusterHistory(world, world.operator())
    for operation in operations:
        life.do(operation)
    life.check_convergence()
    return world


@_histories(40)
@given(st.lists(OPERATIONS, max_size=25), st.integers(1, 5))
def test_a_running_cluster_converges_after_random_edits_and_faults(
    operations: list[tuple[str, int]], replicas: int
) -> None:
    _live(operations, replicas, created=True)


@_histories(40)
@given(st.lists(OPERATIONS, max_size=25), st.integers(1, 5))
def test_a_cluster_converges_after_random_edits_and_faults_during_bootstrap(
    operations: list[tuple[str, int]], replicas: int
) -> None:
    _live(operations, replicas, created=False)


@_histories(60)
@given(st.lists(HARDSHIPS, max_size=25), st.integers(1, 5), st.integers(3, 10), st.booleans())
def test_only_members_with_lost_data_are_replaced(
    operations: list[tuple[str, int]], replicas: int, hosts: int, local_disks: bool
) -> None:
    _live(operations, replicas, created=True, hosts=hosts, local_disks=local_disks)


BESIDE_A_DEAD_HOST = st.one_of(
    st.tuples(st.sampled_from(["pass", "wait"]), st.integers(1, 12)),
    st.tuples(st.sampled_from(["crash_before", "crash_after", "request_fails", "edit"]), st.integers(1, 3)),
    st.tuples(st.sampled_from(["kill_pod", "evict", "name_member"]), MEMBER),
    st.tuples(st.sampled_from(["decide_and_suspend", "act_late", "lose_status"]), st.just(0)),
)


@_histories(20)
@given(st.lists(BESIDE_A_DEAD_HOST, max_size=20), st.sampled_from([3, 5]), st.integers(1, 3), st.booleans())
def test_a_cluster_converges_although_a_host_stays_dead_and_keeps_its_node(
    operations: list[tuple[str, int]], replicas: int, number: int, local_disks: bool
) -> None:
    world = settled(replicas, local_disks)
    world.dead_hosts.add(world.host_of(f"{NAME}-{number}"))
    life = ClusterHistory(world, world.operator())
    for operation in (*operations, ("act_late", 0)):
        life.do(operation)
    world.crash_at, world.fail_next = None, []
    world.settle(life.loop)
    world.check_settled()


DELETIONS = st.tuples(st.sampled_from(["orphan", "delete_namespace", "protect"]), st.integers(0, 3))


@_histories(20)
@given(st.lists(st.tuples(DELETIONS, st.lists(OPERATIONS, max_size=8)), min_size=1, max_size=3), st.integers(1, 5))
def test_a_cluster_recovers_with_the_same_cluster_id_after_accidental_object_deletions(
    rounds: list, replicas: int
) -> None:
    history = [step for deletion, others in rounds for step in (*others, deletion, ("pass", 10))]
    world = _live(history, replicas, created=True)
    assert world.status["clusterID"] == settled(replicas).status["clusterID"]


def test_recreated_claims_are_adopted_while_a_webhook_removes_an_annotation() -> None:
    _live([("install_webhook", 2), ("delete_namespace", 3), ("pass", 10)], 3, created=True)


BUFFER_CHANGES = st.one_of(
    st.tuples(st.just("change_buffer"), st.integers(0, len(LOG_BUFFERS) - 1)),
    st.tuples(st.sampled_from(["pass", "wait"]), st.integers(1, 30)),
    st.tuples(st.sampled_from(["kill_pod", "force_delete_pod", "fail", "heal", "host_dies", "host_returns"]), MEMBER),
    st.tuples(st.sampled_from(["scale", "crash_before", "crash_after"]), st.integers(1, 5)),
    st.tuples(st.sampled_from(["hibernate", "decide_and_suspend", "act_late", "lose_status"]), st.just(0)),
)


@_histories(25)
@given(st.lists(st.lists(BUFFER_CHANGES, max_size=8), min_size=1, max_size=3), st.permutations(range(len(LOG_BUFFERS))))
def test_a_cluster_converges_after_log_buffer_spec_changes_unless_most_voters_lose_their_log_buffers(
    rounds: list[list[tuple[str, int]]], buffers: list[int]
) -> None:
    world = settled(3)
    life = ClusterHistory(world, world.operator())
    for buffer, operations in zip(buffers, rounds, strict=False):
        for operation in (("change_buffer", buffer), *operations):
            life.do(operation)
    life.do(("act_late", 0))
    world.dead_hosts.clear()
    world.refusals.clear()
    world.tick()
    (raft,) = world.clusters.values()
    lost = {disk.identity.member_id for disk in world.disks.values() if disk.identity and world.has_lost_buffer(disk)}
    if len(raft_voters(raft) - lost) < quorum(raft):
        life.do(("pass", 20))
        assert not raft.leader, "a cluster never continues without the entries of a majority"
        return
    life.check_convergence()
    expected = world.spec.replicas if world.spec.buffer_claim_suffix else 0
    assert sum(claim["metadata"]["name"].startswith("buffer-") for claim in world.of(CLAIMS)) == expected
    places = {PodView.read(pod).log_buffer.after_moves(0).place for pod in world.of(PODS)}
    assert places == {world.spec.log_buffer.place}


def test_a_new_member_does_not_take_the_host_of_a_hibernated_member() -> None:
    losses = [("delete_claim", 2), ("delete_claim", 1), ("drain", 6), ("pass", 7)]
    _live([*losses, ("stop_manually", 4), ("hibernate", 1), ("pass", 2)], 5, created=True, hosts=5, local_disks=True)


@_histories(20)
@given(st.lists(OPERATIONS, max_size=15), st.booleans())
def test_deletion_leaves_no_objects_after_random_edits_and_faults(
    operations: list[tuple[str, int]], created: bool
) -> None:
    world = settled(3) if created else World(sample(3))
    life = ClusterHistory(world, world.operator())
    for operation in operations:
        life.do(operation)
    if world.of(CLAIMS) and "identity" not in world.status:
        life.check_convergence()  # disks are deleted only after they have been adopted
    world.delete_cluster()
    world.crash_at, world.fail_next = None, []
    world.refusals.clear()
    life.late = None
    world.settle(life.loop)
    world.collect_secrets(world.cluster["metadata"]["uid"])
    assert not [o for (plural, name), o in world.objects.items() if plural != "raftkvclusters" and NAME in name]
    assert not [d for d in world.disks.values() if d.identity is not None and _on_a_claim(world, d)]


def _on_a_claim(world: World, disk: object) -> bool:
    return any(world.disks.get(c["metadata"]["uid"]) is disk for c in world.of(CLAIMS))
