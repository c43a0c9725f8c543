"""Damaged data is reported, and a member that is damaged repeatedly is replaced (J15)."""

from __future__ import annotations

import random
from dataclasses import replace
from datetime import UTC, datetime

import pytest
from raftkv_node.pb import admin_pb2
from raftkv_operator.clients.members import _integrity
from raftkv_operator.decide.cluster_view import ClusterView
from raftkv_operator.diagnose.summary import DecisionSummary
from raftkv_operator.kubectl.status_text import _operation
from raftkv_operator.observe.admin_types import Integrity, NodePhase, NodeView
from raftkv_operator.status.message import _with_member_cause

from tests.support.fixed_seeds import choose_seed
from tests.support.operator.fakes import FakeMembers
from tests.support.operator.log_buffers import numbers, run
from tests.support.operator.state_machine import ClusterHistory
from tests.support.operator.world import ViolationError, World, settled

DAMAGED = Integrity(damage="the checksum of revision 7 failed")
FAILING = Integrity(repairs=3, repeated_damage=True)
EVENTS = ("damage", "damage_repeatedly", "repair_all", "kill_pod", "fail", "heal", "scale", "annotate", "crash_after")


def _warnings(world: World) -> list[str]:
    return [event["reason"] for event in world.events if event["type"] == "Warning"]


@pytest.mark.slow
def test_each_integrity_problem_sets_a_condition_and_emits_one_event() -> None:
    world = settled(3)
    for report, condition, reason in (
        (DAMAGED, "DataIntact", "DataDamaged"),
        (replace(DAMAGED, repair_error="no good copy; restore a backup"), "DataIntact", "RepairFailed"),
        (Integrity(repairs=1, scrub_overdue=True), "DataScrubbed", "ScrubOverdue"),
    ):
        world.running()[2].integrity = report
        run(world, 3)
        assert world.condition(condition)["reason"] == reason and "demo-2" in world.status["message"]
    world.running()[2].integrity, world.running()[3].diverged = Integrity(repairs=1), True
    run(world, 12)
    assert _warnings(world) == [
        "CannotRestart",
        "DataDamaged",
        "RepairFailed",
        "ScrubOverdue",
        "DataRepaired",
        "MembersDiverged",
    ]
    data = {c["type"]: c["status"] for c in world.status["conditions"] if c["type"].startswith("Data")}
    assert data == {"DataConsistent": "False", "DataIntact": "True"}
    world.end_pod(world.pod_of(2))
    world.settle()
    assert _warnings(world).count("DataRepaired") == 1 and numbers(world) == [1, 2, 3]


@pytest.mark.slow
@pytest.mark.parametrize("obstacle", ["damage", "divergence"])
def test_a_leader_with_a_failing_disk_is_replaced_only_once_the_other_members_have_intact_data(obstacle: str) -> None:
    world = settled(3)
    leader = int(world.status["leader"].rpartition("-")[2])
    other = world.running()[leader % 3 + 1]
    other.integrity, other.diverged = (DAMAGED, False) if obstacle == "damage" else (Integrity(), True)
    world.running()[leader].integrity = FAILING
    run(world, 12)
    assert numbers(world) == [1, 2, 3]
    other.integrity, other.diverged = Integrity(), False
    for _ in range(50):
        run(world, 1)
        assert len(world.running()) >= 3
    assert set(numbers(world)) == {1, 2, 3, 4} - {leader}
    world.check_settled()


@pytest.mark.slow
def test_a_member_being_replaced_is_not_removed_while_another_member_has_damaged_data(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    world = settled(3)
    world.running()[1].integrity = FAILING
    run(world, 9)
    world.running()[2].integrity = DAMAGED
    run(world, 35)
    assert numbers(world) == [1, 2, 3, 4]
    monkeypatch.setattr(ClusterView, "awaits_verified_copies", lambda *_: False)
    with pytest.raises(ViolationError, match="J15"):
        run(world, 3)


def test_members_repairing_damaged_data_at_startup_are_reported_and_do_not_count_toward_the_quorum(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def describe(*_: object) -> NodeView:
        report = _integrity(admin_pb2.Integrity(damage="a page is zeroed", repeated_damage=True))
        return NodeView(NodePhase(admin_pb2.PHASE_UNSPECIFIED), 0, "", integrity=report)

    world = settled(3)
    monkeypatch.setattr(FakeMembers, "describe", describe)
    run(world, 3)
    world.tick(3600)
    run(world, 3)
    assert "a page is zeroed" in world.condition("DataIntact")["message"]
    assert world.status["quorum"] == "Lost" and numbers(world) == [1, 2, 3]


@pytest.mark.slow
@pytest.mark.parametrize("history", [*range(3), *(pytest.param(n, marks=pytest.mark.long) for n in range(3, 40))])
def test_the_operator_replaces_every_member_with_a_failing_disk_after_random_faults(history: int) -> None:
    chance = random.Random(choose_seed() + history)
    world = settled(chance.randint(2, 4))
    life = ClusterHistory(world, world.operator())
    for event in ("damage_repeatedly", *chance.choices(EVENTS, k=9)):
        life.do((event, chance.randint(1, 4)))
        life.do(("pass", chance.randint(1, 12)))
    for _ in range(5):
        life.check_convergence()  # the operator rests until the leader has compared the digests again
        if not any(map(world.rules.has_failing_disk, numbers(world))):
            return
    pytest.fail(world.status["message"])


def test_a_repair_error_common_to_several_members_appears_once_in_the_condition_message() -> None:
    world = settled(3)
    for number, member in world.running().items():
        member.integrity = Integrity(damage=f"page {number % 2}", repair_error="restore a backup")
    run(world, 3)
    expected = "demo-1, demo-2, demo-3 cannot repair damaged data (page 1; page 0): restore a backup"
    assert world.condition("DataIntact")["message"] == expected


def test_the_status_suggests_bootstrap_restore_if_the_pre_restore_backup_of_a_damaged_cluster_fails() -> None:
    world = settled(3)
    for member in world.running().values():
        member.integrity = replace(DAMAGED, repair_error="no intact copy")
    back_to = {"from": {"s3": {"bucket": "backups", "path": "missing.db"}}}
    world.apply({**world.cluster["spec"], "recovery": {"clusterID": world.status["clusterID"], "backTo": back_to}})
    run(world, 12)
    assert "final backup failed" in world.status["message"] and "spec.bootstrap.restore" in world.status["message"]


def test_kubectl_status_displays_a_restore_in_place_under_its_user_facing_name() -> None:
    (line,) = _operation({"currentOperation": {"type": "Rewind"}}, datetime.now(UTC))
    assert line.endswith(": restore in place")


def test_the_status_message_shows_the_operator_action_and_the_member_damage_as_separate_clauses() -> None:
    summary = DecisionSummary("NoteConfiguration", "recording on the claim of demo-6", "demo-6")
    text = _with_member_cause(summary, [{"name": "demo-6", "message": "a segment is damaged"}])
    assert text == "recording on the claim of demo-6; demo-6: a segment is damaged"
