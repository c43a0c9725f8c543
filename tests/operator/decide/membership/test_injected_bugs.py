"""Injected bugs for J1 to J11. Each breaks one rule in the operator, and the in-memory model must detect it."""

from __future__ import annotations

import sys
from collections.abc import Callable
from dataclasses import replace
from datetime import timedelta
from typing import Any

import pytest
from raftkv_operator.api import constants
from raftkv_operator.api.types import MemberIdentity, Names
from raftkv_operator.decide import cluster_view
from raftkv_operator.decide.actions.objects import RestartMember
from raftkv_operator.decide.decisions import Action
from raftkv_operator.decide.member_view import MemberView
from raftkv_operator.decide.membership import evidence, removal, replacement, stop_safety
from raftkv_operator.decide.membership.evidence import ReplacementCause
from raftkv_operator.decide.rollout import restarts
from raftkv_operator.observe.interfaces import CLAIMS, STATEFUL_SETS
from raftkv_operator.observe.state import Observed
from raftkv_operator.resources.common import Owner
from raftkv_operator.resources.member import stateful_set

from tests.support.operator.hosts import HOSTS
from tests.support.operator.member_faults import claim_uid, world_with_start_failures, world_with_unschedulable_member
from tests.support.operator.world import FIRST_OF_LEVEL, NAME, ViolationError, World, sample, settled

pytestmark = pytest.mark.slow

Scenario = Callable[[], World]


def drained() -> World:
    """A host is drained and stays cordoned, and there is no other."""
    world = settled(3)
    world.keep_hosts(*HOSTS[:3])
    world.drain(world.host_of(f"{NAME}-2"))
    return world


def host_lost() -> World:
    """A host is permanently lost together with its local disk."""
    world = World({"replicas": 3, "storage": sample()["storage"]})
    world.local_disks = True
    world.settle()
    world.remove_host(world.host_of(f"{NAME}-2"))
    return world


def two_refuse_one_after_the_other() -> World:
    world = world_with_start_failures(constants.EXIT_DURABILITY, 2)
    loop = world.operator()
    for _ in range(20):
        world.step(loop)
    world.refusals[claim_uid(world, 3)] = (constants.EXIT_DURABILITY, "raftkv: no")
    return world


def disk_being_deleted(replicas: int) -> World:
    """All claims are being deleted, and the members get another configuration."""
    world = settled(replicas)
    for claim in world.of(CLAIMS):
        world.end_claim(claim)
    world.apply({**sample(replicas), "version": "0.10.1"})
    return world


def scaled_with_deleted_claims() -> World:
    """All claims are being deleted; the cluster is scaled out, and in again."""
    world = settled(3)
    loop = world.operator()
    for claim in world.of(CLAIMS):
        world.end_claim(claim)
    world.scale(5)
    (raft,) = world.clusters.values()
    while 5 not in {identity.number for identity, _ in raft.members.values()}:
        world.step(loop)
    world.scale(3)
    return world


def rolled_back_too_far() -> World:
    """An older operator has started a member with a release that cannot read the cluster's files any more."""
    world = World({**sample(3), "version": FIRST_OF_LEVEL[-1]})
    world.settle()
    workload = world.get(STATEFUL_SETS, f"{NAME}-2")
    assert workload is not None
    owner = Owner(Names("default", NAME), world.cluster["metadata"]["uid"], next(iter(world.clusters)))
    old = stateful_set(replace(world.spec, version="0.10.0"), owner, 2)
    workload["metadata"]["annotations"].update(old["metadata"]["annotations"])
    workload["spec"]["template"] = old["spec"]["template"]
    world.end_pod(world.pod_of(2))
    world.tick()
    world.tick()
    return world


def its_pod_does_not_run(observed: Observed, member: MemberView) -> ReplacementCause | None:
    return None if member.pod is not None and member.pod.running else ReplacementCause("Gone", "its pod does not run")


def no_word_of_the_node(right: Any) -> Any:
    def deaf(observed: Observed, member: MemberView) -> ReplacementCause | None:
        found = right(observed, member)
        return None if found is not None and found.reason == "Absent" else found

    return deaf


def eager_restart(_: object, old: list[MemberView]) -> Action | None:
    pods = [m for m in old if m.pod is not None]
    return RestartMember(pods[0].number, pods[0].name, pods[0].pod.uid, "it blocks", pauses=True)


Plant = tuple[object, str, object]
MISTAKES: dict[str, tuple[Scenario, list[Plant]]] = {
    "J1": (drained, [(evidence, "host_lost", its_pod_does_not_run)]),
    "J2": (host_lost, [(evidence, "host_lost", lambda *_: None)]),
    "J3": (
        lambda: world_with_start_failures(65, 2),
        [(evidence, "replacement_cause", no_word_of_the_node(evidence.replacement_cause))],
    ),
    "J4": (
        lambda: world_with_start_failures(66, 2),
        [
            (MemberIdentity, "final", property(lambda _: False)),
            (replacement, "_unmark_reason", lambda *_: "its host is there"),
        ],
    ),
    "J5": (lambda: world_with_start_failures(65, 2), [(replacement, "_blocks_replacement", lambda *_: True)]),
    "J6": (
        lambda: world_with_start_failures(65, 2),
        [(cluster_view, "due", lambda _, observed, member: evidence.replacement_cause(observed, member))],
    ),
    "J7": (two_refuse_one_after_the_other, [(stop_safety, "stop_objection", lambda *_, **__: "")]),
    "J8": (
        lambda: disk_being_deleted(1),
        [(evidence, "disk_being_deleted", lambda _: False), (stop_safety, "disk_being_deleted", lambda _: False)],
    ),
    "J9": (
        scaled_with_deleted_claims,
        [(cluster_view, "surplus", lambda spec, conf, counted, *_: removal.surplus(spec, conf, counted, (), (), {}))],
    ),
    "J10": (world_with_unschedulable_member, [(restarts, "_restart_on_approval", eager_restart)]),
    "J11": (rolled_back_too_far, [(Observed, "last_exit", lambda _, pod: pod.exit_code)]),
}


def run_for_an_hour(world: World) -> None:
    """Runs the operator for an hour, and then until it is idle."""
    loop = world.operator()
    for _ in range(60):
        world.now += timedelta(minutes=1)
        world.step(loop)
    world.settle(loop, passes=60)


@pytest.mark.parametrize("rule", MISTAKES)
def test_each_injected_bug_violates_its_safety_rule(rule: str, monkeypatch: pytest.MonkeyPatch) -> None:
    scenario, plants = MISTAKES[rule]
    world = scenario()
    for owner, name, mistake in plants:
        monkeypatch.setattr(owner, name, mistake)
    with pytest.raises(ViolationError, match=f"^{rule}: "):
        run_for_an_hour(world)


@pytest.mark.long
@pytest.mark.parametrize("rule", MISTAKES)
def test_the_scenarios_violate_no_rule_without_the_injected_bug(rule: str) -> None:
    world = MISTAKES[rule][0]()
    try:
        run_for_an_hour(world)
    except AssertionError as error:
        # Some scenarios need user action to converge, which is not a violation.
        assert "not at rest" in str(error)
    assert sys.exc_info() == (None, None, None)
