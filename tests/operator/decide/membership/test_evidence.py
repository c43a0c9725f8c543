"""Evidence for replacing a member, tested on observed states that the in-memory model cannot produce."""

from __future__ import annotations

import asyncio
from dataclasses import replace
from datetime import timedelta

import pytest
from raftkv_operator.api import constants
from raftkv_operator.decide.cluster_view import ClusterView
from raftkv_operator.decide.member_view import MemberView
from raftkv_operator.decide.membership.evidence import disk_being_deleted, replacement_cause
from raftkv_operator.decide.membership.stop_safety import stop_objection
from raftkv_operator.observe.interfaces import DISRUPTION_BUDGETS

from tests.support.operator.log_buffers import settled_on
from tests.support.operator.world import World, sample, settled


def observed_state(world: World) -> ClusterView:
    """Returns the observed state of a newly started operator."""
    found = asyncio.run(world.observe())
    return ClusterView(found.spec, found.observed, found.observed.cluster_identity)


def member(found: ClusterView, number: int) -> MemberView:
    return next(m for m in found.present if m.number == number)


@pytest.mark.parametrize("code", [constants.EXIT_PROVEN_LOST, constants.EXIT_CORRUPT])
def test_j4_an_old_exit_code_is_no_reason_to_replace_a_running_member(code: int) -> None:
    """The member's files were repaired. A final decision must not depend on the previous process's exit code."""
    found = observed_state(settled(3))
    one = member(found, 3)
    assert one.pod is not None
    ended = replace(one.pod, ready=False, running=False, exit_code=code)
    silent = replace(one, node=None, state=None)
    told = replacement_cause(found.observed, replace(silent, pod=ended))
    assert told is not None and told.final
    assert replacement_cause(found.observed, replace(silent, pod=replace(ended, running=True))) is None


@pytest.mark.parametrize("way", ["no claim", "no volume"])
def test_j8_a_running_member_without_its_claim_or_volume_must_not_be_stopped(way: str) -> None:
    found = observed_state(settled(1))
    one = member(found, 1)
    assert one.claim is not None and not disk_being_deleted(one) and not stop_objection(found, one, pause=True)
    gone = replace(one, claim=None if way == "no claim" else replace(one.claim, lost=True))
    assert stop_objection(found, gone, pause=True), "a restart or hibernation would lose the data"
    why = replacement_cause(found.observed, gone)
    assert why is not None and why.urgent
    assert not disk_being_deleted(replace(gone, node=None)), "a stopped member has no data left to protect"


def test_j7_every_member_counts_as_a_possible_voter_if_the_voters_are_unknown() -> None:
    """The leader can reassign votes while the operator is down, so the voters recorded on claims may be stale."""
    found = observed_state(settled(3))
    nodes = {number: replace(node, voters=frozenset()) for number, node in found.observed.nodes.items()}
    blind = ClusterView(found.spec, replace(found.observed, configuration=None, nodes=nodes), found.cluster_identity)
    assert all(blind.may_vote(m) for m in blind.present)


def test_a_rollout_completes_despite_a_leftover_pdb_that_blocks_evictions() -> None:
    world = settled(3)
    (budget,) = world.of(DISRUPTION_BUDGETS)
    budget["spec"] = {"maxUnavailable": 0, "selector": budget["spec"]["selector"]}
    world.touch(budget)
    world.apply({**sample(3), "consensus": {"heartbeatInterval": "200ms", "electionTimeout": "2s"}})
    world.settle()
    world.check_settled()
    (budget,) = world.of(DISRUPTION_BUDGETS)
    assert budget["spec"]["minAvailable"] == 2


def test_a_deleted_log_buffer_volume_is_a_reason_to_replace_only_an_unresponsive_member() -> None:
    found = observed_state(settled_on("claim"))
    lost = replace(found.observed, buffer_claims=tuple(replace(c, lost=True) for c in found.observed.buffer_claims))
    silent = replace(member(found, 3), node=None, state=None)
    assert replacement_cause(found.observed, silent) is None and replacement_cause(lost, member(found, 3)) is None
    assert "the PersistentVolume of its log buffer was deleted" in str(replacement_cause(lost, silent))


@pytest.mark.parametrize("overdue_seconds", [0, 1])
def test_a_terminating_pod_on_an_unknown_host_is_a_reason_for_replacement_only_after_its_grace_period(
    overdue_seconds: int,
) -> None:
    found = observed_state(settled(3))
    silent = replace(member(found, 3), node=None, state=None)
    assert silent.pod is not None
    pod = replace(silent.pod, host="unknown", deletion_deadline=found.observed.now - timedelta(seconds=overdue_seconds))
    cause = replacement_cause(found.observed, replace(silent, pod=pod))
    assert "stuck terminating on host unknown" in str(cause) if overdue_seconds else cause is None
