"""The leader's decision about roles (M7, M8, M12, M14)."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import replace

import pytest
from raftkv_node.server.membership.roles import (
    Candidate,
    Cause,
    RoleSettings,
    desired_voter_count,
    desired_voters,
    largest_odd,
    surplus_learners,
)

LONG_AGO = 1e9


def settings(replicas: int, *, max_voters: int = 5, leaving: Iterable[int] = (), after: float = 0.0) -> RoleSettings:
    return RoleSettings(replicas, max_voters, after, frozenset(leaving))


def members(
    voters: Iterable[int], ready: Iterable[int] = (), late: Iterable[int] = (), silent: Iterable[int] = ()
) -> list[Candidate]:
    silent = set(silent)

    def one(member: int, voter: bool, caught_up: bool) -> Candidate:
        quiet = member in silent
        return Candidate(member, member, voter, caught_up, 60.0 if quiet else 0.0, active=not quiet)

    return (
        [one(member, True, True) for member in voters]
        + [one(member, False, True) for member in ready]
        + [one(member, False, False) for member in late]
    )


def next_voters(one: RoleSettings, candidates: list[Candidate], leader: int = 1) -> set[int] | None:
    change = desired_voters(one, candidates, leader, LONG_AGO)
    return None if change is None else set(change.voters)


def test_m7_one_voter_grows_to_three_in_one_step_once_both_learners_catch_up() -> None:
    assert next_voters(settings(3), members([1], ready=[2], late=[3])) is None
    assert next_voters(settings(3), members([1], ready=[2, 3])) == {1, 2, 3}


def test_m7_three_voters_grow_to_five_in_one_step() -> None:
    assert next_voters(settings(5), members([1, 2, 3], ready=[4], late=[5])) is None
    assert next_voters(settings(5), members([1, 2, 3], ready=[4, 5])) == {1, 2, 3, 4, 5}


def test_m7_five_voters_shrink_to_three_in_one_step() -> None:
    assert next_voters(settings(3, leaving=[2, 5]), members([1, 2, 3, 4, 5])) == {1, 3, 4}


def test_m7_three_voters_shrink_to_one_in_one_step() -> None:
    assert next_voters(settings(1, leaving=[2, 3]), members([1, 2, 3])) == {1}
    assert next_voters(settings(1, leaving=[1, 2]), members([1, 2, 3])) == {3}


def test_m7_a_fourth_member_waits_as_a_standby() -> None:
    assert next_voters(settings(4), members([1, 2, 3], ready=[4])) is None


def test_m7_max_voters_bounds_the_voters() -> None:
    assert next_voters(settings(7, max_voters=3), members([1, 2, 3], ready=[4, 5, 6, 7])) is None
    assert next_voters(settings(7, max_voters=3), members([1, 2, 3, 4, 5], ready=[6, 7])) == {1, 2, 3}


def test_m7_a_voter_marked_for_removal_is_not_demoted_until_a_replacement_has_caught_up() -> None:
    assert next_voters(settings(3, leaving=[3]), members([1, 2, 3], late=[4])) is None
    assert next_voters(settings(3, leaving=[3]), members([1, 2, 3], ready=[4])) == {1, 2, 4}


def test_a_scale_down_keeps_the_leader_and_responsive_members_as_voters() -> None:
    assert next_voters(settings(3), members([1, 2, 3, 4, 5], silent=[2]), leader=5) == {5, 1, 3}


def test_m7_manually_managed_roles_are_not_changed() -> None:
    assert next_voters(settings(0), members([1], ready=[2, 3])) is None


def test_m14_a_responsive_voter_is_not_replaced() -> None:
    assert next_voters(settings(3, after=30), members([1, 2, 3], ready=[4])) is None


def test_m14_unresponsive_voters_are_replaced_by_standbys_one_at_a_time() -> None:
    candidates = members([1, 2, 3], ready=[4, 5], silent=[2, 3])
    assert next_voters(settings(3, after=30), candidates) == {1, 2, 4}
    assert desired_voters(settings(3, after=30), candidates, 1, 29.0) is None
    assert next_voters(settings(3, after=90), candidates) is None
    assert next_voters(settings(3, after=30), members([1, 2, 3], late=[4], silent=[2])) is None


def test_m7_members_marked_for_removal_do_not_count_toward_the_desired_number_of_voters() -> None:
    assert desired_voter_count(settings(5), range(1, 6)) == 5
    assert desired_voter_count(settings(5, leaving=[4, 5]), range(1, 6)) == 3


def test_m14_the_leader_is_never_replaced_as_unresponsive() -> None:
    candidates = members([1, 2, 3], ready=[4])
    candidates[0] = replace(candidates[0], silent_seconds=60.0)
    assert next_voters(settings(3, after=30), candidates) is None


def test_m14_a_voter_marked_for_removal_and_an_unresponsive_voter_are_replaced_together() -> None:
    """Replacing a leaving voter does not count toward the limit of one replacement."""
    candidates = members([1, 2, 3], ready=[4, 5], silent=[2, 3])
    candidates[1] = replace(candidates[1], silent_seconds=100.0)
    assert next_voters(settings(3, after=30, leaving=[2]), candidates) == {1, 4, 5}


@pytest.mark.parametrize("longest", [2, 3])
def test_m14_the_voter_that_is_unresponsive_for_longest_is_replaced_first(longest: int) -> None:
    candidates = [
        replace(one, silent_seconds=90.0) if one.member_id == longest else one
        for one in members([1, 2, 3], ready=[4], silent=[2, 3])
    ]
    assert next_voters(settings(3, after=30), candidates) == {1, 2, 3, 4} - {longest}


def test_the_member_with_the_least_lag_is_promoted() -> None:
    candidates = members([1, 2], ready=[3, 4, 5])
    behind = {3: 10, 4: 0, 5: 7}
    candidates = [replace(one, entries_behind=behind.get(one.member_id, 0)) for one in candidates]
    assert next_voters(settings(3), candidates) == {1, 2, 4}


def test_a_voter_change_is_attributed_to_a_missing_unresponsive_or_surplus_voter() -> None:
    def cause(one: RoleSettings, candidates: list[Candidate]) -> Cause | None:
        change = desired_voters(one, candidates, 1, LONG_AGO)
        return None if change is None else change.cause

    assert cause(settings(3, leaving=[3]), members([1, 2, 3], ready=[4])) == Cause.VACANCY
    assert cause(settings(3), members([1], ready=[2, 3])) == Cause.VACANCY
    assert cause(settings(3, after=30), members([1, 2, 3], ready=[4], silent=[3])) == Cause.SILENCE
    assert cause(settings(1), members([1, 2, 3])) == Cause.SURPLUS


def test_m13_a_learner_that_lags_or_is_marked_for_removal_does_not_become_a_standby() -> None:
    candidates = members([1, 2, 3], ready=[4, 5], late=[6])
    assert surplus_learners(settings(3), candidates) == {4, 5}
    assert surplus_learners(settings(3, leaving=[5]), candidates) == {4}
    assert surplus_learners(settings(0), candidates) == frozenset(), "roles are managed manually"
    standing = [replace(one, standby=one.member_id == 4) for one in candidates]
    assert surplus_learners(settings(3), standing) == {5}


def placed(voters: dict[int, str], ready: dict[int, str]) -> list[Candidate]:
    return [replace(one, zone=(voters | ready)[one.member_id]) for one in members(voters, ready)]


def rebalanced_voters(
    candidates: list[Candidate], leader: int = 1, since: float = 300.0, calm: float = 300.0
) -> set[int] | None:
    change = desired_voters(
        settings(15, max_voters=sum(one.voter for one in candidates), after=30.0), candidates, leader, since, calm
    )
    assert change is None or change.cause == Cause.SPREAD
    return None if change is None else set(change.voters)


def test_m14_voters_are_rebalanced_across_zones_only_after_a_stable_period() -> None:
    candidates = placed({1: "a", 2: "a", 3: "b"}, {4: "c"})
    assert rebalanced_voters(candidates) == {1, 3, 4}
    assert rebalanced_voters(candidates, since=299.0) is None
    assert rebalanced_voters(candidates, calm=299.0) is None


def test_zone_rebalancing_does_not_demote_the_leader() -> None:
    candidates = placed({1: "a", 2: "a", 3: "b"}, {4: "c"})
    assert rebalanced_voters(candidates, leader=2) == {2, 3, 4}


def test_voters_are_not_rebalanced_if_the_quorum_survives_any_zone_loss() -> None:
    five = {1: "a", 2: "a", 3: "b", 4: "b", 5: "c"}
    assert rebalanced_voters(placed(five, {6: "d"})) is None
    assert rebalanced_voters(placed(five | {4: "a"}, {6: "d"})) == {1, 2, 3, 5, 6}


def test_rebalancing_promotes_the_least_lagging_member_of_the_zone_with_the_fewest_voters() -> None:
    candidates = placed({1: "a", 2: "a", 3: "a", 4: "b", 5: "a"}, {6: "b", 7: "c", 8: "c"})
    candidates = [replace(one, entries_behind=9 if one.member_id == 7 else 1) for one in candidates]
    assert rebalanced_voters(candidates) == {1, 2, 3, 4, 8}


def test_a_voter_count_is_rounded_down_to_an_odd_number() -> None:
    assert [largest_odd(number) for number in range(7)] == [0, 1, 1, 3, 3, 5, 5]
