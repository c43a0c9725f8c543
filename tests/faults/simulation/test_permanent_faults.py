"""A healthy majority serves while the leader's fault never ends, and a reset of its connections causes no election."""

from __future__ import annotations

from dataclasses import replace
from unittest.mock import patch

import pytest
from raftkv_node.server.consensus.storage_stall import StorageStall
from raftkv_node.server.member.member import Member
from raftkv_node.server.peers.vote_gate import Gate

from tests.faults.simulation.checks import Violation
from tests.faults.simulation.combined.calls import SECOND
from tests.faults.simulation.combined.permanent_faults import KINDS
from tests.faults.simulation.combined.stage import Stage

pytestmark = pytest.mark.slow


def run_with_faulty_leader(kind: str, cut_links: int = 0) -> None:
    def script(stage: Stage) -> None:
        def inject() -> None:
            stage.permanent_faults.inject(stage.leader, kind)
            for node in stage.followers[:cut_links]:
                stage.cuts |= {(stage.leader.id, node.id), (node.id, stage.leader.id)}

        stage.permanent_faults.check(stage.followers, inject)

    stage = Stage(script, medium="disk")  # A log buffer would absorb these few writes during a stall.
    stage.setup = replace(stage.setup, faults=replace(stage.setup.faults, fill=1e-9))  # Members measure their volumes.
    stage.run()


@pytest.mark.parametrize("kind", KINDS)
def test_the_followers_serve_while_the_leader_has_a_permanent_fault(kind: str) -> None:
    run_with_faulty_leader(kind)


@pytest.mark.parametrize("kind", ["stalled", "full"])
def test_the_followers_serve_while_a_leader_with_a_faulty_disk_reaches_only_one_of_them(kind: str) -> None:
    run_with_faulty_leader(kind, cut_links=1)


@pytest.mark.interpreted("injects a bug")
def test_an_injected_bug_that_keeps_a_stalled_leader_is_detected() -> None:
    with patch.object(StorageStall, "tick"), pytest.raises(Violation, match="MAJORITY_SERVES"):
        run_with_faulty_leader("stalled", cut_links=1)


def restart_beside_a_dead_leader(stage: Stage) -> None:
    def inject() -> None:
        stage.permanent_faults.inject(stage.leader, "down")
        stage.crash(stage.followers[0])

    began = stage.now
    stage.permanent_faults.check(stage.followers, inject)
    assert 10 * SECOND < stage.now - began < 13 * SECOND


def test_m5_a_restart_beside_a_dead_member_delays_writes_by_the_default_wait() -> None:
    Stage(restart_beside_a_dead_leader, medium="disk").run()


@pytest.mark.interpreted("injects a bug")
def test_m5_an_injected_bug_that_waits_for_a_dead_member_forever_is_detected() -> None:
    def script(stage: Stage) -> None:
        with patch.object(Gate, "check", return_value=False):
            restart_beside_a_dead_leader(stage)

    with pytest.raises(Violation, match="MAJORITY_SERVES"):
        Stage(script, medium="disk").run()


def reset_the_leaders_connections(stage: Stage) -> None:
    stage.wait(1)
    assert stage.is_settled
    stage.host_resets.reset_and_check(stage.leader)
    stage.wait(3)


@pytest.mark.parametrize("members", [3, 5])
def test_a_reset_of_all_connections_of_the_leader_causes_no_election(members: int) -> None:
    Stage(reset_the_leaders_connections, members).run()


@pytest.mark.interpreted("injects a bug")
def test_an_injected_bug_that_campaigns_after_a_reset_is_detected() -> None:
    handle_new_routes = Member._handle_new_routes

    def campaign_without_a_redial(member: Member) -> None:
        if member.leader_id not in member.peers.connected:
            member.raft.leader_disconnected()
        handle_new_routes(member)

    injected = patch.object(Member, "_handle_new_routes", campaign_without_a_redial)
    with injected, pytest.raises(Violation, match="RESET_KEEPS_LEADER"):
        Stage(reset_the_leaders_connections).run()
