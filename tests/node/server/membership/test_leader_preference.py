"""Properties of leader placement for arbitrary members and write traffic."""

from __future__ import annotations

import random
from collections.abc import Mapping
from dataclasses import replace

import pytest
from hypothesis import given
from hypothesis import strategies as st
from raftkv_node.server.membership.preference import (
    MIN_SHARE,
    MIN_WRITES,
    WINDOWS,
    WRITERS,
    CaughtUpTracker,
    LeaderCandidate,
    LeaderPreference,
    Origins,
    TransferCause,
    desired_leader,
    dominant_side,
    side_of,
)

SETTLE = 10.0
LEADER = 1
ZONES = ["a", "b", "c", ""]

candidates = st.lists(
    st.tuples(st.sampled_from(ZONES), st.sampled_from([0.0, 3.0, 10.0, 500.0]), st.integers(0, 100)),
    min_size=1,
    max_size=9,
).map(lambda those: [LeaderCandidate(n, n, zone, steady, behind) for n, (zone, steady, behind) in enumerate(those, 1)])
preferences = st.builds(
    LeaderPreference,
    st.lists(st.sampled_from("abc"), unique=True, max_size=3).map(tuple),
    st.booleans(),
)
windows = st.lists(
    st.dictionaries(st.sampled_from(["a", "b", "c", "member 2"]), st.integers(0, 200), max_size=4), max_size=WINDOWS
)
Windows = list[Mapping[str, int]]


@pytest.mark.slow
@given(preferences, candidates, windows)
def test_leadership_moves_only_between_caught_up_voters_and_never_to_a_less_preferred_zone(
    preference: LeaderPreference, those: list[LeaderCandidate], recent: Windows
) -> None:
    move = desired_leader(preference, those, LEADER, recent, SETTLE)
    if move is None:
        return
    by_id = {one.member_id: one for one in those}
    own, target = by_id[LEADER], by_id[move.target]
    assert target is not own
    assert own.caught_up_seconds >= SETTLE
    assert target.caught_up_seconds >= SETTLE
    before, after = preference.rank(own.zone), preference.rank(target.zone)
    if move.cause is TransferCause.ZONE:
        assert after < before
    else:
        assert preference.follow_writers
        assert after == before
        assert side_of(target.member_id, target.zone) == dominant_side(recent) != side_of(own.member_id, own.zone)


@pytest.mark.slow
@given(preferences, candidates, windows)
def test_a_leadership_transfer_does_not_trigger_another(
    preference: LeaderPreference, those: list[LeaderCandidate], recent: Windows
) -> None:
    """With unchanged writes and members, the new leader keeps its leadership even after the settling time."""
    move = desired_leader(preference, those, LEADER, recent, SETTLE)
    if move is not None:
        settled = [replace(one, caught_up_seconds=max(one.caught_up_seconds, SETTLE)) for one in those]
        ready = [now for one, now in zip(those, settled, strict=True) if one.caught_up_seconds >= SETTLE]
        assert desired_leader(preference, ready, move.target, recent, SETTLE) is None


@pytest.mark.slow
@given(preferences, candidates, windows, st.randoms(use_true_random=False))
def test_the_order_of_the_members_does_not_affect_the_desired_leader(
    preference: LeaderPreference, those: list[LeaderCandidate], recent: Windows, order: random.Random
) -> None:
    shuffled = list(those)
    order.shuffle(shuffled)
    first = desired_leader(preference, those, LEADER, recent, SETTLE)
    assert desired_leader(preference, shuffled, LEADER, recent, SETTLE) == first


@pytest.mark.slow
@given(candidates, windows)
def test_leadership_is_not_transferred_without_a_preference(those: list[LeaderCandidate], recent: Windows) -> None:
    assert desired_leader(LeaderPreference(), those, LEADER, recent, SETTLE) is None


@pytest.mark.slow
@given(windows)
def test_write_traffic_moves_leadership_only_to_a_zone_that_consistently_sends_most_writes(recent: Windows) -> None:
    side = dominant_side(recent)
    if side is not None:
        assert len(recent) == WINDOWS
        for window in recent:
            assert sum(window.values()) >= MIN_WRITES
            assert window[side] >= MIN_SHARE * sum(window.values())


def test_the_most_preferred_zone_with_a_stable_voter_is_chosen() -> None:
    those = [
        LeaderCandidate(1, 1, "c", 99.0),
        LeaderCandidate(2, 2, "a", 3.0),
        LeaderCandidate(3, 3, "b", 99.0, 7),
        LeaderCandidate(4, 4, "b", 99.0, 2),
    ]
    preferred = LeaderPreference.parse(["a", "b"])
    assert desired_leader(preferred, those, 1, [], SETTLE) == (4, TransferCause.ZONE)
    those[1] = replace(those[1], caught_up_seconds=SETTLE)
    assert desired_leader(preferred, those, 1, [], SETTLE) == (2, TransferCause.ZONE)


def test_write_traffic_breaks_ties_between_equally_preferred_zones() -> None:
    those = [LeaderCandidate(1, 1, "c", 99.0), LeaderCandidate(2, 2, "a", 99.0), LeaderCandidate(3, 3, "b", 99.0)]
    from_b: Windows = [{"b": 90, "c": 30}] * WINDOWS
    assert desired_leader(LeaderPreference.parse([WRITERS]), those, 1, from_b, SETTLE) == (3, TransferCause.WRITERS)
    assert desired_leader(LeaderPreference.parse([WRITERS]), those, 1, from_b[1:], SETTLE) is None
    mixed: Windows = [*from_b[1:], {"b": 50, "c": 50}]
    assert desired_leader(LeaderPreference.parse([WRITERS]), those, 1, mixed, SETTLE) is None
    assert desired_leader(LeaderPreference.parse(["c", WRITERS]), those, 1, from_b, SETTLE) is None
    assert desired_leader(LeaderPreference.parse(["a", WRITERS]), those, 1, from_b, SETTLE) == (2, TransferCause.ZONE)


@pytest.mark.parametrize(
    ("words", "text"),
    [
        ([WRITERS, "a"], "last"),
        ([WRITERS, WRITERS], "once"),
        (["a", "a"], "without duplicates"),
        ([""], "characters"),
        (["z" * 64], "63"),
        ([f"z{one}" for one in range(17)], "at most 16"),
    ],
)
def test_an_invalid_preference_list_is_rejected_with_the_reason(words: list[str], text: str) -> None:
    with pytest.raises(ValueError, match=text):
        LeaderPreference.parse(words)


def test_writes_are_counted_per_zone_and_time_window() -> None:
    origins = Origins()
    for window in range(5):
        origins.add(1, 10 * window)
        origins.add(2, 5)
        origins.add(3, 1)
        origins.add(99, 1000)
        for _ in range(4):
            origins.tick(4)
    counted = origins.by_side({1: "a", 2: "a", 3: ""})
    assert counted == [{"a": 25, "member 3": 1}, {"a": 35, "member 3": 1}, {"a": 45, "member 3": 1}]


def test_the_time_that_a_member_has_been_caught_up_resets_when_it_lags_or_the_term_changes() -> None:
    steadiness = CaughtUpTracker()
    for _ in range(5):
        steadiness.tick(3, {1, 2})
    assert (steadiness.ticks(1), steadiness.ticks(2), steadiness.ticks(7)) == (4, 4, 0)
    steadiness.tick(3, {1})
    steadiness.tick(3, {1, 2})
    assert (steadiness.ticks(1), steadiness.ticks(2)) == (6, 0)
    steadiness.tick(4, {1, 2})
    assert (steadiness.ticks(1), steadiness.ticks(2)) == (0, 0)
