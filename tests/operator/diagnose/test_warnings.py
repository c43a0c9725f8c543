"""The status and Events warn of what needs attention, say what to do, and stay quiet during planned work."""

from __future__ import annotations

from datetime import timedelta

import pytest
from raftkv_node.pb import admin_pb2
from raftkv_node.server.consensus.alarms import FENCES
from raftkv_operator.api import constants
from raftkv_operator.clients.members import _alarms
from raftkv_operator.kubectl import status_text
from raftkv_operator.kubectl.status_document import build_document
from raftkv_operator.kubectl.table import Screen
from raftkv_operator.observe.containers import MEMBER_CONTAINER
from raftkv_operator.observe.interfaces import CLAIMS
from raftkv_operator.status.planned import GRACE

from tests.support.operator.world import World, sample, settled


def _run(world, passes=5):
    loop = world.operator()
    for _ in range(passes):
        world.step(loop)


def _warnings(world):
    return [one["reason"] for one in world.events if one["type"] == "Warning"]


def _member_ids(world):
    return [int(one["id"], 16) for one in world.status["members"]]


def _request_restart(world):
    world.apply({**world.cluster["spec"], "pod": {"annotations": {constants.ANNOTATION_RESTARTED: "now"}}})


@pytest.mark.slow
@pytest.mark.parametrize("replicas", [1, 3])
def test_a_healthy_life_cycle_causes_no_warning(replicas):
    world = World(sample(replicas))
    steps = {
        "create": lambda: None,
        "restart": lambda: _request_restart(world),
        "scale out": lambda: world.scale(replicas + 2),
        "scale in": lambda: world.scale(replicas),
        "hibernate": lambda: world.scale(0),
        "wake": lambda: world.scale(replicas),
        "scale to one": lambda: world.scale(1),
        "delete": world.delete_cluster,
    }
    for name, step in steps.items():
        step()
        world.settle()
        assert _warnings(world) == [], name


def _until_a_member_restarts(world):
    """Starts a rolling restart whose first new pod stays unready without any error."""
    _request_restart(world)
    loop, old = world.operator(), {world.pod_of(n)["metadata"]["uid"] for n in (1, 2, 3)}
    disk_of = world.disk_of
    world.disk_of = lambda pod: disk_of(pod) if pod["metadata"]["uid"] in old else None
    for _ in range(15):
        world.step(loop)
    assert (world.condition("Degraded")["reason"], world.status["quorum"]) == ("PlannedChange", "Critical")
    assert _warnings(world) == []


def test_a_member_restart_that_exceeds_the_grace_period_causes_each_warning_event_once():
    world = settled(3)
    _until_a_member_restarts(world)
    world.now += GRACE
    _run(world)
    assert _warnings(world) == ["MembersNotReady", "QuorumCritical"]


@pytest.mark.slow
def test_a_large_backend_quota_delays_the_warning_about_a_slow_member_restart():
    world = settled(3)
    world.apply({**world.cluster["spec"], "options": {"quotaBackendBytes": "30Gi"}, "storage": {"size": "61Gi"}})
    world.settle()
    _until_a_member_restarts(world)
    (loading,) = (world.pod_of(n) for n in (1, 2, 3) if n not in world.running())
    loading["status"]["containerStatuses"] = [{"name": MEMBER_CONTAINER, "state": {"running": {}}, "restartCount": 0}]
    world.now += timedelta(minutes=20)
    _run(world)
    assert _warnings(world) == []
    world.now += timedelta(minutes=6)
    _run(world)
    assert _warnings(world) == ["MembersNotReady", "QuorumCritical"]


def test_a_host_failure_during_a_rolling_restart_causes_an_immediate_warning():
    world = settled(3)
    world.now += GRACE
    _until_a_member_restarts(world)
    world.dead_hosts.add(world.host_of("demo-1"))
    _run(world)
    assert sorted(_warnings(world)) == ["MembersNotReady", "QuorumLost"]


@pytest.mark.parametrize(
    ("replicas", "expected"), [(1, ["MembersNotReady", "QuorumLost"]), (3, ["MembersNotReady", "QuorumCritical"])]
)
def test_a_host_failure_causes_an_immediate_warning_event(replicas, expected):
    world = settled(replicas)
    world.dead_hosts.add(world.host_of("demo-1"))
    world.tick()
    world.tick()
    _run(world)
    assert _warnings(world) == expected


@pytest.mark.slow
@pytest.mark.parametrize(
    ("alarm", "reason", "remedy"),
    [("NOSPACE", "NoSpace", "spec.options.quotaBackendBytes"), ("CORRUPT", "CorruptAlarm", "kubectl raftkv replace")],
)
def test_an_alarm_is_reported_until_it_is_disarmed(alarm, reason, remedy):
    world = settled(3)
    world.alarms = {(alarm, member) for member in _member_ids(world)}
    _run(world)
    message = world.status["message"]
    assert message.startswith(f"Writes are refused: alarm {alarm} is active for demo-1, demo-2, demo-3.")
    assert remedy in message
    for kind, word in (("Ready", "False"), ("Degraded", "True"), ("Stalled", "True")):
        assert (world.condition(kind)["status"], world.condition(kind)["reason"]) == (word, reason)
    assert [(one["reason"], one["message"]) for one in world.events if one["type"] == "Warning"] == [(reason, message)]

    _request_restart(world)
    _run(world, 40)
    pods_are_ready = str(alarm == "NOSPACE")
    assert world.condition("MembersUpdated")["status"] == pods_are_ready, "a larger quota needs a rolling restart"
    assert world.condition("Available")["status"] == pods_are_ready
    assert _warnings(world) == [reason]

    world.alarms = set()
    world.settle()
    world.check_settled()
    assert world.condition("Degraded")["status"] == "False"


@pytest.mark.parametrize(
    ("alarms", "reason", "remedy", "stalled"),
    [
        (("ADR_DRAIN_NO_SPACE", "ADR_RING_FULL"), "VolumeFull", "spec.storage.size", "True"),
        (("ADR_RING_FULL",), "LogBufferFull", "Reduce the write rate", "False"),
    ],
)
def test_an_alarm_for_a_full_log_buffer_or_volume_is_reported_until_it_clears(alarms, reason, remedy, stalled):
    world = settled(3)
    world.alarms = {(alarm, _member_ids(world)[1]) for alarm in alarms}
    _run(world)
    message = world.status["message"]
    assert message.startswith(f"Writes may be blocked: alarm {alarms[0]} is active for demo-2.") and remedy in message
    for kind, word in (("Ready", "False"), ("Degraded", "True")):
        assert (world.condition(kind)["status"], world.condition(kind)["reason"]) == (word, reason)
    assert world.condition("Stalled")["status"] == stalled
    assert _warnings(world) == [reason]

    world.alarms = set()
    world.settle()
    world.check_settled()


@pytest.mark.slow
def test_a_member_can_be_replaced_while_a_corrupt_alarm_keeps_all_pods_unready():
    world = settled(3)
    (raft,), member = world.clusters.values(), _member_ids(world)[0]
    world.alarms = {("CORRUPT", member)}
    world.apply({**world.cluster["spec"], "replaceMembers": [f"{member:016x}"]})
    _run(world, 40)
    assert member in raft.removed


@pytest.mark.parametrize("fence", FENCES)
def test_a_corrupt_alarm_raised_deliberately_to_block_writes_keeps_the_cluster_ready(fence):
    world = settled(3)
    world.alarms = {("CORRUPT", fence)}
    _run(world)
    assert world.condition("Ready")["status"] == "True"


@pytest.mark.parametrize(("member_id", "name"), [(0, "the cluster"), (0x1F, "unknown member 1f")])
@pytest.mark.parametrize("alarm", ["NOSPACE", "CORRUPT"])
def test_an_alarm_that_names_no_member_is_reported_with_the_command_that_clears_it(alarm, member_id, name):
    world = settled(3)
    world.alarms = {(alarm, member_id)}
    _run(world)
    assert world.condition("Ready")["status"] == "False"
    assert world.status["message"].startswith(f"Writes are refused: alarm {alarm} is active for {name}.")
    assert "etcdctl alarm disarm" in world.status["message"]


def test_alarm_types_and_member_ids_are_parsed_from_the_describe_rpc_response():
    answer = admin_pb2.DescribeResponse(
        identity=admin_pb2.Identity(member_id=7),
        alarms=[
            "ADR_DRAIN_NO_SPACE: no room for the log",
            "ADR_DRAIN_STALLED: nothing was brought to disk",
            "ADR_RING_FULL: the disk is slow",
            "NOSPACE: 9 of 8 bytes are in use",
            "NOSPACE: raised for member 1f; see etcdctl alarm list",
            "CORRUPT: raised for member 0; see etcdctl alarm list",
        ],
    )
    of_log = {("ADR_DRAIN_NO_SPACE", 7), ("ADR_DRAIN_STALLED", 7), ("ADR_RING_FULL", 7)}
    assert _alarms(answer) == of_log | {("NOSPACE", 7), ("NOSPACE", 0x1F), ("CORRUPT", 0)}


def test_j21_a_cluster_that_may_not_use_a_shared_host_path_is_advised_to_use_a_directory_of_its_own():
    world = World(sample(1))
    loop = world.operator()
    while not world.of(CLAIMS):
        world.step(loop)
    error = f"raftkv: cannot use {constants.LOG_BUFFER_DIR}: Permission denied; it belongs to 1000:0 with mode 0755"
    world.refusals[world.of(CLAIMS)[0]["metadata"]["uid"]] = (70, f"{error}: change its owner or mode")
    _run(world)
    message, directory = world.status["message"], "/mnt/pmem0/raftkv/default.demo"
    assert f"{error}. {constants.LOG_BUFFER_DIR} is the hostPath /mnt/pmem0/raftkv on host n1" in message
    assert message.endswith(f"install -d -o 65532 {directory}") and "chown" not in message

    spec = sample(1)
    spec["logBuffer"]["source"]["hostPath"]["path"] = directory
    world.apply(spec)
    _run(world)
    assert world.buffer_of(world.pod_of(1)) == f"hostPath {directory}"
    world.refusals.clear()
    world.settle()


def test_j21_a_change_of_owner_is_advised_only_for_the_subdirectory_of_the_cluster():
    world = settled(3)
    own = world.status["clusterID"]
    error = f"raftkv: cannot use {constants.LOG_BUFFER_DIR}/{own}/2: Permission denied; it belongs to 0:0"
    world.refusals[world.claim_uid(world.pod_of(2))] = (70, error)
    _run(world)
    assert world.status["message"].endswith(f"On that host, run: chown -R 65532 /mnt/pmem0/raftkv/{own}")


@pytest.mark.slow
def test_the_status_suggests_starting_members_instead_of_a_quorum_recovery_while_their_hosts_may_return():
    world = settled(3)
    world.dead_hosts |= {world.host_of("demo-2"), world.host_of("demo-3")}
    _run(world, 70)
    command = world.status["recovery"]["command"]
    assert world.status["remedy"]["action"] == "StartMembers" and command not in world.status["message"]
    assert status_text.show(build_document(world.cluster), Screen(), world.now).count("kubectl patch") == 1

    recovery = {"clusterID": world.status["clusterID"], "member": "demo-1"}
    world.apply({**world.cluster["spec"], "recovery": recovery})
    _run(world)
    assert command not in world.status["message"]
