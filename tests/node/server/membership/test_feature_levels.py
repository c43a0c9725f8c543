"""The conditions for raising the feature level (L2, L3), as a pure function and on the real Raft core."""

from __future__ import annotations

from dataclasses import replace

import pytest
from hypothesis import given
from hypothesis import strategies as st
from raftkv_node.pb import admin_pb2
from raftkv_node.raft.configuration import Configuration, ConfigurationChange
from raftkv_node.raft.messages import Message, MessageType
from raftkv_node.releases import BASE_LEVEL, ReleaseInfo
from raftkv_node.server.membership.feature_levels import (
    CHANGING,
    HELD,
    RESTARTING,
    ROLLBACK_PERIOD,
    FeatureLevels,
    LevelStatus,
    ObservedState,
    level_status,
)
from raftkv_node.server.membership.members import desired_settings, encode_settings, settings
from raftkv_node.server.membership.tickets import HOLD_SECONDS, Tickets

from tests.support.server.fake_leader import ELECTION_TICKS, TICK_SECONDS, Leader

DAY = 86400.0
NEXT = BASE_LEVEL + 1
"""A level that a future release adds."""
OLD, PRESENT, LATER = ReleaseInfo("1.0.0", BASE_LEVEL), ReleaseInfo("1.1.0", NEXT), ReleaseInfo("1.2.0", NEXT + 1)


def configuration(
    voters: int = 3, level: int = BASE_LEVEL, standbys: tuple[int, ...] = (9,), removed: int = 0
) -> Configuration:
    ids = [*range(1, voters + 1), *standbys]
    return Configuration(
        voters=frozenset(range(1, voters + 1)),
        standbys=frozenset(standbys),
        members=dict.fromkeys(ids, b""),
        removed=frozenset({removed} - {0}),
        settings=encode_settings(admin_pb2.Settings(feature_level=level)),
    )


STATE = ObservedState(configuration(), 1, dict.fromkeys((1, 2, 3, 9), PRESENT), {1, 2, 3, 9}, DAY)


def test_l2_the_level_rises_once_all_members_support_it_for_the_rollback_period() -> None:
    assert level_status(STATE, DAY) == LevelStatus(NEXT)
    assert level_status(STATE, DAY - 1.5) == LevelStatus(NEXT, ROLLBACK_PERIOD, 2)
    assert level_status(replace(STATE, configuration=configuration(level=NEXT)), DAY) == LevelStatus()


@pytest.mark.parametrize("member", [2, 9])
def test_l2_a_voter_or_standby_on_an_older_release_blocks_upgrade_finalization(member: int) -> None:
    old = replace(STATE, runs={**STATE.runs, member: OLD})
    assert level_status(old, DAY) == LevelStatus(NEXT, f"member {member:x} runs release 1.0.0")


def test_l2_an_unresponsive_member_blocks_upgrade_finalization() -> None:
    gone = replace(STATE, runs=dict.fromkeys((1, 2, 9), PRESENT))
    assert level_status(gone, DAY) == LevelStatus(NEXT, "member 3 does not respond")
    assert level_status(replace(STATE, answering={1, 9}), DAY) == LevelStatus(
        NEXT, "member 2 does not respond, and 1 more"
    )


def test_l2_a_membership_change_or_restart_delays_upgrade_finalization() -> None:
    assert level_status(replace(STATE, changing=True), DAY) == LevelStatus(NEXT, CHANGING)
    assert level_status(replace(STATE, restarting=True), DAY) == LevelStatus(NEXT, RESTARTING)


def test_l2_upgrade_finalization_can_be_postponed_indefinitely() -> None:
    assert level_status(replace(STATE, finalize_after_seconds=None), 1000 * DAY) == LevelStatus(NEXT, HELD)


def test_l2_the_level_rises_directly_to_the_highest_that_all_members_support() -> None:
    assert level_status(replace(STATE, runs=dict.fromkeys((1, 2, 3, 9), LATER)), DAY) == LevelStatus(NEXT + 1)
    mixed = replace(STATE, runs={1: LATER, 2: PRESENT, 3: LATER, 9: LATER})
    assert level_status(mixed, DAY) == LevelStatus(NEXT)
    there = replace(mixed, configuration=configuration(level=NEXT))
    assert level_status(there, DAY) == LevelStatus(NEXT + 1, "member 2 runs release 1.1.0")
    assert level_status(replace(there, leader_id=2), DAY) == LevelStatus(), "a leader ignores levels above its own"


def test_l2_a_non_member_on_an_older_release_does_not_block_upgrade_finalization() -> None:
    assert level_status(replace(STATE, runs={**STATE.runs, 77: OLD}), DAY) == LevelStatus(NEXT)
    assert level_status(replace(STATE, runs={**dict.fromkeys(STATE.runs, LATER), 77: PRESENT}), DAY) == LevelStatus(
        NEXT + 1
    )


def test_l3_a_new_cluster_skips_the_rollback_period() -> None:
    new = replace(STATE, runs=dict.fromkeys((1, 2, 3, 9), PRESENT._replace(new=True)), finalize_after_seconds=None)
    assert level_status(new, 0.0) == LevelStatus(NEXT)
    assert level_status(replace(new, runs={**new.runs, 2: PRESENT}), 0.0) == LevelStatus(NEXT, HELD)
    replaced = replace(new, configuration=configuration(removed=4))
    assert level_status(replaced, 0.0) == LevelStatus(NEXT, HELD), "all members are new, but their data is not"


def test_l3_a_new_cluster_passes_the_base_level_in_one_change() -> None:
    runs = dict.fromkeys(STATE.runs, PRESENT._replace(new=True))
    assert level_status(replace(STATE, configuration=configuration(level=0), runs=runs), 0.0) == LevelStatus(NEXT)


@pytest.mark.parametrize("level", range(BASE_LEVEL))
def test_l5_a_level_below_the_base_level_rises_at_once_and_no_further(level: int) -> None:
    held = ObservedState(configuration(level=level), 1, {1: LATER}, {1}, None, restarting=True)
    assert level_status(held, 0.0) == LevelStatus(BASE_LEVEL)
    assert level_status(replace(held, changing=True), 0.0) == LevelStatus(BASE_LEVEL, CHANGING)


RUNS = st.builds(ReleaseInfo, st.just("1.0.0"), st.integers(BASE_LEVEL, BASE_LEVEL + 3), st.booleans())
STATES = st.builds(
    ObservedState,
    st.builds(
        configuration,
        st.integers(1, 4),
        st.integers(BASE_LEVEL, BASE_LEVEL + 2),
        st.sampled_from([(), (8,), (8, 9)]),
        st.sampled_from([0, 77]),
    ),
    st.just(1),
    st.dictionaries(st.sampled_from((2, 3, 4, 8, 9, 50)), RUNS).flatmap(
        lambda others: RUNS.map(lambda own: {**others, 1: own})
    ),
    st.sets(st.sampled_from((2, 3, 4, 8, 9, 50))).map(lambda answering: answering | {1}),
    st.none() | st.floats(0, 100),
    st.booleans(),
    st.booleans(),
)


@pytest.mark.slow
@given(STATES, st.floats(0, 100))
def test_l2_l3_the_feature_level_rises_only_if_all_members_respond_and_support_the_new_level(
    scene: ObservedState, ready_seconds: float
) -> None:
    found = level_status(scene, ready_seconds)
    present = settings(scene.configuration.settings).feature_level
    if not found.level:
        assert found == LevelStatus()
        assert scene.runs[scene.leader_id].level <= present
        return
    assert present < found.level <= scene.runs[scene.leader_id].level
    if found.waits_for:
        return
    members = scene.configuration.ids
    assert members <= scene.runs.keys() & set(scene.answering)
    assert min(scene.runs[one].level for one in members) == found.level
    assert not scene.changing and not scene.restarting
    new = not scene.configuration.removed and all(scene.runs[one].new for one in members)
    assert new or (scene.finalize_after_seconds is not None and ready_seconds >= scene.finalize_after_seconds)


# -- on the core -------------------------------------------------------------------------------------------------------


class Upgraded(Leader):
    """A leader and two followers that support the next level, with a rollback period of 20 ticks."""

    def __init__(self) -> None:
        super().__init__()
        self.runs = dict.fromkeys((1, 2, 3), PRESENT)
        self.finalize_after: float | None = 20 * TICK_SECONDS
        self.tickets = Tickets(self.raft, self.changes, dict)
        self.levels = FeatureLevels(
            self.raft,
            self.changes,
            self.tickets,
            TICK_SECONDS,
            runs=lambda: self.runs,
            finalize_after_seconds=lambda: self.finalize_after,
        )
        self.lead()
        self.levels.check(self.now)
        self.deliver()
        assert self.level == BASE_LEVEL

    def rises(self, ticks: int) -> bool:
        """Runs `ticks` heartbeat intervals, and returns whether the level has risen."""
        for _ in range(ticks):
            self.tick()
            if self.raft.is_leader:
                self.levels.tick(self.now)
            self.deliver()
        return self.level == NEXT

    @property
    def level(self) -> int:
        return settings(self.raft.committed_configuration[1].settings).feature_level


def test_l2_the_leader_measures_the_rollback_period_in_ticks() -> None:
    leader = Upgraded()
    assert not leader.rises(20)
    assert leader.levels.level_status(leader.now) == LevelStatus(NEXT, ROLLBACK_PERIOD, 1)
    leader.now += 3600.0  # The process was suspended and saw no ticks.
    assert leader.rises(1)
    assert leader.levels.level_status(leader.now) == LevelStatus()


def test_l2_an_unresponsive_or_rolled_back_member_restarts_the_rollback_period() -> None:
    leader = Upgraded()
    assert not leader.rises(5)
    leader.silent = {3}
    assert not leader.rises(ELECTION_TICKS + 2)
    leader.silent = set()
    assert not leader.rises(19)
    leader.runs[2] = OLD
    assert not leader.rises(50)
    leader.runs[2] = PRESENT
    assert not leader.rises(20)
    assert leader.rises(1)


def test_l2_the_rollback_period_restarts_in_a_new_term() -> None:
    leader = Upgraded()
    assert not leader.rises(15)
    leader.raft.step(Message(MessageType.APPEND_RESPONSE, 2, 1, leader.raft.term + 1, index=0))
    assert not leader.raft.is_leader
    leader.lead()
    assert not leader.rises(20)
    assert leader.rises(1)


def test_l2_a_planned_restart_delays_upgrade_finalization_without_resetting_the_rollback_period() -> None:
    leader = Upgraded()
    assert not leader.rises(15)
    leader.tickets.grant(2, leader.raft.configuration_index, leader.now, leader.done)
    leader.deliver()
    assert not leader.rises(20)
    assert leader.levels.level_status(leader.now) == LevelStatus(NEXT, RESTARTING)
    leader.now += HOLD_SECONDS
    assert leader.rises(1)


def test_l4_a_cluster_settings_update_cannot_change_the_feature_level() -> None:
    leader = Upgraded()
    assert leader.rises(22)
    for wanted in (admin_pb2.Settings(), admin_pb2.Settings(feature_level=7)):
        kept = desired_settings(wanted, leader.raft.configuration.settings)
        leader.propose(ConfigurationChange(settings=encode_settings(kept)))
        leader.deliver()
        assert leader.level == NEXT
    assert desired_settings(admin_pb2.Settings(feature_level=7), b"").feature_level == 0
