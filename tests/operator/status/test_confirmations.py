"""The conditions that a user may wait for are True once the healthy state is observed, and not before."""

from raftkv_operator.api import constants

from tests.support.operator.log_buffers import edit, run
from tests.support.operator.member_faults import claim_uid
from tests.support.operator.world import World, sample, settled

AWAITED = {"AuthEnforced", "SpecApplied", "DataIntact", "DataConsistent"}


def confirmed(world):
    return {entry["type"] for entry in world.status["conditions"] if entry["status"] == "True"} & AWAITED


def test_auth_enforced_and_other_status_conditions_become_true_only_after_the_operator_verifies_them():
    world = World({**sample(1), "auth": {}})
    loop = world.operator()
    for _ in range(60):
        world.step(loop)
        assert world.clusters or not confirmed(world)
        assert world.accounts.enabled or not confirmed(world) & {"AuthEnforced", "SpecApplied"}
    assert confirmed(world) == AWAITED
    edit(world, auth={"enabled": False})
    world.step(loop)
    assert confirmed(world) == {"DataIntact", "DataConsistent"}


def test_the_data_intact_condition_stays_true_for_a_stopped_member_unless_it_reports_corruption():
    world = settled(3)
    run(world, 6)
    world.refusals[claim_uid(world, 2)] = (137, "killed")
    run(world, 6)
    assert confirmed(world) == AWAITED
    world.refusals[claim_uid(world, 2)] = (constants.EXIT_CORRUPT, "damaged")
    run(world, 2)
    assert "DataIntact" not in confirmed(world)
