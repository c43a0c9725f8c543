"""Members move between hosts. They keep their disks where possible, and never lose entries in their log buffers."""

from __future__ import annotations

from datetime import timedelta
from typing import Any

import pytest
from raftkv_operator.api.types import ClusterSpec, Object
from raftkv_operator.loop import ClusterLoop
from raftkv_operator.observe.affinity import reaches
from raftkv_operator.observe.host_view import HostView
from raftkv_operator.observe.interfaces import CLAIMS, PERSISTENT_VOLUMES, PODS, KubeError, Resource

from tests.support.operator.fakes import FakeKube
from tests.support.operator.hosts import HOSTS
from tests.support.operator.world import NAME, World, sample, settled

pytestmark = pytest.mark.slow


def run_for(world: World, loop: ClusterLoop, duration: timedelta = timedelta(hours=1), passes: int = 60) -> None:
    """Advances the clock while the operator runs."""
    for _ in range(passes):
        world.now += duration / passes
        world.step(loop)


def disks(world: World) -> dict[str, str]:
    """Returns the disk of each claim."""
    return {claim["metadata"]["name"]: world.disks[claim["metadata"]["uid"]].uuid for claim in world.of(CLAIMS)}


def set_leave_hosts(world: World, *hosts: str) -> None:
    """Sets ``scheduling.leaveHosts``."""
    spec = world.cluster["spec"]
    world.apply({**spec, "scheduling": {**spec.get("scheduling", {}), "leaveHosts": list(hosts)}})


def pods(world: World) -> dict[str, str]:
    return {pod["metadata"]["name"]: pod["metadata"]["uid"] for pod in world.of(PODS)}


def test_a_member_on_a_drained_host_moves_and_keeps_its_disk() -> None:
    world = settled(3)
    loop, before, home = world.operator(), disks(world), world.host_of(f"{NAME}-2")
    world.drain(home)
    world.settle(loop)
    world.check_settled()
    assert world.host_of(f"{NAME}-2") not in ("", home)
    assert disks(world) == before
    there = world.host_of(f"{NAME}-2")
    world.cordon(home, unschedulable=False)
    run_for(world, loop)
    assert world.host_of(f"{NAME}-2") == there, "the member does not move back"


def test_a_member_that_was_killed_waits_for_the_host_of_its_log_buffer() -> None:
    """The node drain killed the member, so some entries exist only in its log buffer."""
    world = settled(3)
    loop, before, home = world.operator(), disks(world), world.host_of(f"{NAME}-2")
    world.cordon(home)
    (pod,) = world.pods_on(home)
    world.end_pod(pod, clean=False)
    run_for(world, loop)
    assert disks(world) == before, "no member is replaced"
    assert f"kubectl uncordon {home}" in world.status["message"]
    moves = [words for words in world.writes if words.startswith("delete Pod")]
    assert len(moves) == 1, "the move is attempted only once"
    world.cordon(home, unschedulable=False)
    world.settle(loop)
    world.check_settled()
    assert world.host_of(f"{NAME}-2") == home and disks(world) == before


def test_a_killed_member_waiting_for_its_cordoned_host_is_replaced_when_its_data_pvc_is_deleted() -> None:
    world = settled(3)
    loop, home = world.operator(), world.host_of(f"{NAME}-2")
    world.cordon(home)
    (pod,) = world.pods_on(home)
    world.end_pod(pod, clean=False)
    run_for(world, loop)
    claim = world.get(CLAIMS, f"data-{NAME}-2")
    assert claim is not None and "kubectl uncordon" in world.status["message"]
    world.end_claim(claim)
    world.settle(loop)
    world.check_settled()
    assert f"data-{NAME}-4" in disks(world)


@pytest.mark.parametrize("local_disks", [False, True])
def test_replacement_is_not_suggested_while_the_quorum_is_lost(local_disks: bool) -> None:
    """A replacement could not join, and the quorum needs the existing disk."""
    world = settled(3, local_disks)
    loop, before = world.operator(), disks(world)
    for number in (1, 2):
        home = world.host_of(f"{NAME}-{number}")
        world.cordon(home)
        world.end_pod(world.pod_of(number), clean=False)
    run_for(world, loop)
    assert world.status["quorum"] == "Lost" and "kubectl uncordon" in world.status["message"]
    told = [world.status["message"], *(event["message"] for event in world.events)]
    assert not [text for text in told if "replace the member" in text]
    for host in HOSTS:
        world.cordon(host, unschedulable=False)
    world.settle(loop)
    world.check_settled()
    assert disks(world) == before


def test_a_drain_puts_no_two_members_on_one_host() -> None:
    """This also holds with preferred anti-affinity, because a drain is brief and members do not move back."""
    world = World({**sample(3), "scheduling": {"antiAffinity": "Preferred"}})
    loop = world.settle()
    world.keep_hosts(*HOSTS[:3])
    home = world.host_of(f"{NAME}-2")
    world.drain(home)
    run_for(world, loop)
    assert not world.host_of(f"{NAME}-2")
    assert f"Waiting for host {home}, which is cordoned" in world.status["message"]
    world.cordon(home, unschedulable=False)
    world.settle(loop)
    assert world.host_of(f"{NAME}-2") == home


def test_excluding_a_host_moves_its_member_with_one_restart_and_the_same_disk() -> None:
    world = settled(3)
    loop, before, home, running = world.operator(), disks(world), world.host_of(f"{NAME}-1"), pods(world)
    set_leave_hosts(world, home)
    world.settle(loop)
    world.check_settled()
    assert world.host_of(f"{NAME}-1") not in ("", home)
    assert disks(world) == before
    assert {name for name, uid in pods(world).items() if uid == running[name]} == {f"{NAME}-2-0", f"{NAME}-3-0"}
    (told,) = [event["message"] for event in world.events if event["reason"] == "MemberRestarted"]
    assert f"it must move from host {home}" in told
    world.scale(5)
    world.settle(loop)
    assert not world.pods_on(home), "new members also avoid the host"


def test_a_new_node_selector_moves_all_members_with_their_disks() -> None:
    world = settled(3)
    loop, before = world.operator(), disks(world)
    for host in ("m1", "m2", "m3"):
        world.add_host(host, {"pool": "new"})
    world.apply({**sample(3), "scheduling": {"nodeSelector": {"pool": "new"}}})
    world.settle(loop)
    world.check_settled()
    assert {world.host_of(f"{NAME}-{n}") for n in (1, 2, 3)} == {"m1", "m2", "m3"}
    assert disks(world) == before


def test_excluding_several_hosts_moves_one_member_at_a_time() -> None:
    world = settled(3)
    loop, before, homes = world.operator(), disks(world), [world.host_of(f"{NAME}-{n}") for n in (1, 2, 3)]
    set_leave_hosts(world, *homes)
    for _ in range(200):
        world.step(loop)
        (raft,) = world.clusters.values()
        assert len(world.live_voters(raft)) >= 2
    world.settle(loop)
    world.check_settled()
    assert disks(world) == before
    assert not any(world.pods_on(home) for home in homes)


def test_a_member_is_not_stopped_until_another_host_can_run_it() -> None:
    world = settled(3)
    world.keep_hosts(*HOSTS[:3])
    loop, running = world.operator(), pods(world)
    set_leave_hosts(world, HOSTS[1])
    run_for(world, loop)
    assert pods(world) == running
    assert f"-2 must leave host {HOSTS[1]}, but no other host can run it" in world.status["message"]
    world.add_host("n11", {})
    world.settle(loop)
    assert world.host_of(f"{NAME}-2") == "n11"


def test_no_member_is_moved_if_the_operator_lacks_permission_to_read_persistent_volumes(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    right = FakeKube.get

    async def forbidding(self: FakeKube, resource: Resource, namespace: str, name: str) -> Object | None:
        if resource is PERSISTENT_VOLUMES:
            raise KubeError(403, "Forbidden", name)
        return await right(self, resource, namespace, name)

    monkeypatch.setattr(FakeKube, "get", forbidding)
    world = settled(3)
    loop, running = world.operator(), pods(world)
    set_leave_hosts(world, HOSTS[1])
    run_for(world, loop)
    assert pods(world) == running
    assert "lacks permission to read Nodes and PersistentVolumes" in world.status["message"]
    set_leave_hosts(world)
    world.settle(loop)


@pytest.mark.parametrize("drained", [False, True])
def test_excluding_a_host_replaces_its_member_if_the_disk_is_node_local(drained: bool) -> None:
    world = settled(3, local_disks=True)
    loop, before, home = world.operator(), disks(world), world.host_of(f"{NAME}-2")
    if drained:
        world.drain(home)
        run_for(world, loop)
        assert disks(world) == before
        assert f"kubectl uncordon {home}" in world.status["message"]
    set_leave_hosts(world, home)
    world.settle(loop)
    world.check_settled()
    assert {*before} - {*disks(world)} == {f"data-{NAME}-2"}
    assert not world.pods_on(home)


def test_a_member_killed_during_a_move_returns_to_drain_its_log_buffer(monkeypatch: pytest.MonkeyPatch) -> None:
    world = settled(3)
    loop, before, home = world.operator(), disks(world), world.host_of(f"{NAME}-2")
    right, hosts = World.end_pod, []

    def killing(self: World, pod: Object, clean: bool = True) -> None:
        hosts.append(pod["spec"].get("nodeName"))
        right(self, pod, clean=clean and hosts.count(home) != 1)

    monkeypatch.setattr(World, "end_pod", killing)
    set_leave_hosts(world, home)
    world.settle(loop)
    world.check_settled()
    assert hosts.count(home) == 2, "one unclean stop and one clean stop"
    assert disks(world) == before and world.host_of(f"{NAME}-2") != home


def test_clearing_the_excluded_hosts_lets_a_pending_member_return_to_its_host() -> None:
    world = World({"replicas": 3, "storage": sample()["storage"]})
    loop = world.settle()
    home = world.host_of(f"{NAME}-2")
    world.keep_hosts(*HOSTS[:3])
    set_leave_hosts(world, home)
    run_for(world, loop, timedelta(minutes=1))
    world.end_pod(world.pod_of(2))
    run_for(world, loop, timedelta(minutes=5))
    assert not world.host_of(f"{NAME}-2")
    set_leave_hosts(world)
    world.settle(loop)
    assert world.host_of(f"{NAME}-2") == home


@pytest.mark.parametrize(
    ("toleration", "closed"),
    [
        (None, "has the taint pool"),
        ({"key": "pool", "value": "old"}, "has the taint pool"),
        ({"key": "pool", "value": "db"}, ""),
        ({"key": "pool", "value": "db", "effect": "NoExecute"}, "has the taint pool"),
        ({"operator": "Exists"}, ""),
    ],
)
def test_a_taint_excludes_a_host_unless_it_is_tolerated(toleration: Object | None, closed: str) -> None:
    host = HostView(taints=({"key": "pool", "value": "db", "effect": "NoSchedule"},))
    assert host.closed(ClusterSpec(tolerations=(toleration,) if toleration else ())) == closed


@pytest.mark.parametrize(
    ("affinity", "reached"),
    [
        (None, True),
        ([{"key": "zone", "operator": "In", "values": ["a", "b"]}], True),
        ([{"key": "zone", "operator": "In", "values": ["b"]}], False),
        ([{"key": "zone", "operator": "Exists"}], True),
        ([], False),
    ],
)
def test_a_volume_is_usable_only_on_hosts_that_match_its_node_affinity(
    affinity: list[Any] | None, reached: bool
) -> None:
    terms = {"required": {"nodeSelectorTerms": [{"matchExpressions": affinity}]}} if affinity is not None else None
    host = {"metadata": {"name": "n1", "labels": {"zone": "a"}}}
    assert reaches({"spec": {"nodeAffinity": terms}}, host) == reached
