"""M5: the vote gate, which decides when a restarted member may vote, and its detection of stale disks.

The exploration below checks the argument of `docs/decisions/0005-openings.md` exhaustively for small clusters, using
the production gate. One member restarts repeatedly, each time with some peers unreachable. A stale copy of its disk
then starts with each possible set of reachable peers.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import chain, combinations

import pytest
from raftkv_node.raft.quorum import majority
from raftkv_node.server.peers.vote_gate import Gate, Reason, VoterSets, others_needed, others_needed_after_timeout

TIMEOUT_SECONDS = 10.0
OWN = 1


def gate(patience: float = TIMEOUT_SECONDS, *, ring_proof: bool = False) -> Gate:
    return Gate(OWN, ring_proof, patience)


def voters(number: int) -> frozenset[int]:
    return frozenset(range(1, number + 1))


def subsets(of: frozenset[int]) -> Iterator[frozenset[int]]:
    ids = sorted(of)
    return (frozenset(one) for one in chain.from_iterable(combinations(ids, n) for n in range(len(ids) + 1)))


def may_vote(number: int, stored_by: frozenset[int], after: float = 0.0, *, patience: float = TIMEOUT_SECONDS) -> bool:
    """Returns whether a restarted member may vote `after` seconds after the peers in `stored_by` confirmed it."""
    one = gate(patience)
    one.check(VoterSets(voters(number)), 0.0)
    one.stored_by |= stored_by
    one.check(VoterSets(voters(number)), after)
    return one.is_open


# -- the rules, one by one ---------------------------------------------------------------------------------------------


def test_m5_a_sole_voter_may_vote_immediately_after_a_restart() -> None:
    one = gate()
    assert one.check(VoterSets(voters(1)), 0.0)
    assert one.reason == Reason.ALONE


def test_m5_a_member_passes_the_stale_disk_check_if_its_log_buffer_survived_the_restart() -> None:
    assert gate(ring_proof=True).reason == Reason.RING


@pytest.mark.parametrize(
    ("number", "needed", "borne"), [(2, 1, 1), (3, 2, 1), (4, 3, 2), (5, 3, 2), (7, 4, 3), (9, 5, 4)]
)
def test_m5_a_restarted_member_may_vote_only_after_enough_peers_confirm_that_its_disk_is_not_stale(
    number: int, needed: int, borne: int
) -> None:
    assert (others_needed(OWN, voters(number)), others_needed_after_timeout(OWN, voters(number))) == (needed, borne)
    for stored in subsets(voters(number) - {OWN}):
        assert may_vote(number, stored) == (len(stored) >= needed)
        assert may_vote(number, stored, TIMEOUT_SECONDS) == (len(stored) >= borne)
        assert may_vote(number, stored, 1e9, patience=0) == (len(stored) >= needed), "a timeout of 0 waits forever"


def test_m5_a_member_does_not_count_itself_toward_the_quorum_of_its_stale_disk_check() -> None:
    assert not may_vote(3, frozenset({OWN, 2}))


def test_m5_the_stale_disk_check_of_a_learner_requires_a_quorum_of_voters_and_never_times_out() -> None:
    """A learner may have voted before, because its log may lack its latest promotion or demotion."""
    learner = Gate(9, False, TIMEOUT_SECONDS)
    learner.check(VoterSets(voters(3)), 0.0)
    learner.stored_by |= {1}
    assert not learner.check(VoterSets(voters(3)), 1e9)
    learner.stored_by |= {2}
    assert learner.check(VoterSets(voters(3)), 1e9)


def test_m5_the_stale_disk_check_requires_both_voter_sets_of_a_joint_configuration() -> None:
    one = gate()
    joint = VoterSets(frozenset({1, 2, 3}), frozenset({1, 4, 5}))
    one.stored_by |= {2, 3, 4}
    assert not one.check(joint, 0.0)
    one.stored_by |= {5}
    assert one.check(joint, 0.0)


def test_m5_the_stale_disk_check_can_time_out_for_an_incoming_voter_of_a_joint_configuration() -> None:
    """Regression: an incoming voter never timed out, so a change could not finish with two of five voters down."""
    both = VoterSets(frozenset({1, 5, 8, 9, 10}), frozenset({5, 8, 11}))
    new = gate()
    new.stored_by |= {5, 9}  # The outgoing voters need their own quorum, so 8 or 11 is missing.
    assert not new.check(both, 0) and not new.check(both, TIMEOUT_SECONDS)
    new.stored_by |= {11}
    assert new.check(both, TIMEOUT_SECONDS)
    assert new.reason == Reason.TIMEOUT
    stranger = gate()
    stranger.stored_by |= {5, 9}
    assert not stranger.check(VoterSets(frozenset({5, 8, 9, 10, 12}), frozenset({5, 8, 9})), 0)
    assert not stranger.check(VoterSets(frozenset({5, 8, 9, 10, 12}), frozenset({5, 8, 9})), 2 * TIMEOUT_SECONDS)


def test_m5_a_member_that_knows_no_voters_may_not_vote() -> None:
    one = gate()
    assert not one.check(VoterSets(), 0.0)
    assert not one.check(VoterSets(), 1e9)


def test_m5_the_permission_to_vote_survives_a_configuration_change() -> None:
    one = gate()
    one.stored_by |= {2, 3}
    assert one.check(VoterSets(voters(3)), 0.0)
    assert not one.check(VoterSets(voters(9)), 1.0), "only the first successful check returns True"
    assert one.is_open


# -- the exploration ---------------------------------------------------------------------------------------------------


GENERATIONS = {2: 3, 3: 3, 4: 2, 5: 2}
"""Number of log generations to explore, by number of voters."""


class Cluster:
    """The other voters' view of one member's log generations. A disk copy is modeled by its generation."""

    def __init__(self, number: int, strict: bool) -> None:
        self.voters = voters(number)
        self.others = self.voters - {OWN}
        self.strict = strict

    def live(
        self, known: tuple[int, ...], generation: int, reached: frozenset[int]
    ) -> tuple[tuple[int, ...], bool, bool]:
        """Starts the member with `generation` while the peers in `reached` are reachable.

        Returns the generations that the peers then know, whether the member may vote, and whether it was rejected. A
        peer rejects it if the peer knows a later generation, or the same generation with its different nonce.
        """
        places = dict(zip(sorted(self.others), known, strict=True))
        refused = any(places[one] >= generation for one in reached)
        stored = frozenset(one for one in reached if places[one] < generation)
        after = tuple(generation if one in stored else places[one] for one in sorted(self.others))
        missing = len(self.others - reached)
        # A peer that is unreachable for the whole timeout counts as permanently failed. The rule assumes that failures
        # stay within the cluster's tolerance (see the second test).
        waited = 0.0 if self.strict or missing == 0 else TIMEOUT_SECONDS
        taking_part = not refused and may_vote(len(self.voters), stored, waited)
        return after, taking_part, refused


def stale_vote_traces(number: int, strict: bool, dead_at_most: int) -> list[str]:
    """Returns all traces in which a stale disk copy votes after a newer disk has, which violates NO_TWO_LIVES.

    The real disk starts several times, not always successfully, with any tolerable set of unreachable peers. A copy of
    any earlier generation then starts while at most ``dead_at_most`` peers are unreachable.
    """
    cluster = Cluster(number, strict)
    broken = []
    surroundings = [one for one in subsets(cluster.others) if len(cluster.others - one) <= number - majority(number)]
    states = {((0,) * len(cluster.others), 0): "born"}
    for generation in range(1, GENERATIONS[number] + 1):
        following = dict(states)
        for (known, newest), story in states.items():
            for reached in surroundings:
                after, takes_part, refused = cluster.live(known, generation, reached)
                assert not refused, "the newest disk is never refused"
                following.setdefault((after, newest), f"{story}; attempt {generation} with {sorted(reached)}")
                if takes_part:
                    following[after, generation] = f"{story}; opening {generation} with {sorted(reached)}"
        states = following
    for (known, newest), story in states.items():
        for copy in range(newest):
            for reached in subsets(cluster.others):
                if len(cluster.others - reached) > dead_at_most:
                    continue
                _, takes_part, _ = cluster.live(known, copy + 1, reached)
                if takes_part:
                    broken.append(f"{story}; copy of {copy} with {sorted(reached)}")
    return broken


@pytest.mark.parametrize("number", [2, 3, 4, 5])
def test_m5_a_member_with_a_stale_disk_never_votes_if_the_stale_disk_check_has_no_timeout(number: int) -> None:
    """This holds for any partition and any number of unreachable members."""
    assert stale_vote_traces(number, strict=True, dead_at_most=number) == []


@pytest.mark.parametrize("number", [2, 3, 4, 5])
def test_m5_a_member_with_a_stale_disk_never_votes_while_only_a_minority_has_failed(number: int) -> None:
    """The timeout is enabled. The stale copy counts as a failed disk, so one fewer peer may be unreachable."""
    borne = number - majority(number)
    assert stale_vote_traces(number, strict=False, dead_at_most=max(0, borne - 1)) == []


def test_m5_a_member_with_a_stale_disk_can_vote_after_the_disk_check_times_out_if_a_majority_has_failed() -> None:
    """The counterexample from the decision record, which has one more failed disk than three members tolerate.

    One member is permanently down, one was unreachable during the newest generation, and the third has a restored disk.
    No rule can distinguish this from a normal restart.
    """
    found = stale_vote_traces(3, strict=False, dead_at_most=1)
    assert "born; opening 1 with [2]; copy of 0 with [3]" in found
    assert all("copy of" in trace for trace in found)


@pytest.mark.parametrize("number", [3, 5])
def test_m5_a_member_rejoins_after_the_stale_disk_check_times_out_while_a_minority_is_down(number: int) -> None:
    """Liveness: with the timeout, a quorum that includes the member suffices. Without it, the member waits."""
    borne = number - majority(number)
    for dead in combinations(sorted(voters(number) - {OWN}), borne):
        alive = voters(number) - {OWN} - set(dead)
        assert may_vote(number, alive, TIMEOUT_SECONDS)
        assert not may_vote(number, alive, 1e9, patience=0)


def quorum_including_self(own: int, ids: frozenset[int]) -> int:
    """Injected bug: a quorum that includes the member itself suffices immediately."""
    return majority(len(ids)) - (own in ids)


@pytest.mark.interpreted("plants a bug")
def test_m5_the_injected_bug_of_a_member_counting_itself_in_its_stale_disk_check_is_detected(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """If the member counts itself, a stale copy can find a quorum that does not know the newer generation."""
    monkeypatch.setattr("raftkv_node.server.peers.vote_gate.others_needed", quorum_including_self)
    for number in (3, 5):
        assert stale_vote_traces(number, strict=True, dead_at_most=number - majority(number))


@pytest.mark.interpreted("plants a bug")
def test_m5_the_injected_bug_of_voting_without_the_stale_disk_check_is_detected(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """With this bug, an intact but stale disk votes again."""
    monkeypatch.setattr("raftkv_node.server.peers.vote_gate.others_needed", lambda own, ids: 0)
    assert stale_vote_traces(3, strict=True, dead_at_most=2)
