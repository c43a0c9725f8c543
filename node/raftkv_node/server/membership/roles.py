"""Pure functions with which the leader chooses the voters (M7, M8, M9, M12, M14).

The operator changes membership, and the leader changes roles. :func:`desired_voters` computes the desired voters from
the replicated settings and the leader's view of each member. If they differ from the current voters, the leader
proposes the difference as **one** joint change. Going from 1 to 3, 3 to 5, 5 to 3 or 3 to 1 thus never passes through
an even number of voters. :func:`surplus_learners` returns the learners that are not needed as voters.

The number of voters is the largest odd number that exceeds none of ``replicas``, ``max_voters`` and the number of
members that are not leaving. The seats are filled in this order:

1. Voters that are not leaving: the leader first, then the responsive ones.
2. Learners and standbys that have caught up, measured both in entries and in time.
3. A voter that has been unresponsive for ``promote_after``. At most one voter at a time loses its seat this way, and
   only if another member takes it. A live voter is never replaced, whatever its lag.
4. Voters that are leaving. They keep their vote only while no other member can take it.

Within each group, the next seat goes to the zone with the fewest voters so far, so that losing a zone costs as few
votes as possible. Ties go to the most caught-up member, and then to the lowest number. The remaining members are
standbys.

**Zones after a loss.** When a zone is lost, its votes move to the remaining zones, so 2/2/1 becomes 3/2/0. No seat is
vacant when the zone returns, so the next zone loss could cost the quorum. Votes are therefore also moved to restore the
spread, under these conditions:

- A vote moves only from a zone whose loss would cost the quorum.
- Each move makes the fullest zone smaller. Such moves cannot form a cycle, so they cannot flap.
- One vote moves at a time, and never the leader's own.
- For ten times ``promote_after``, this leader has led, the voters have not changed, and no voter was unresponsive. The
  period is long because a zone that has just returned may fail again, and nothing is broken in the meantime.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass
from enum import StrEnum
from typing import NamedTuple

STABLE_PERIOD_FACTOR = 10
"""Length of the stable period required before a vote moves to another zone, as a multiple of ``promote_after``."""


class Cause(StrEnum):
    """The reason for a change of voters."""

    VACANCY = "vacancy"
    """A seat was vacant, or a leaving voter was replaced."""
    SILENCE = "silence"
    """A voter was unresponsive for ``promote_after`` (M14)."""
    SPREAD = "spread"
    """The loss of one zone would have cost the quorum."""
    SURPLUS = "surplus"
    """The desired number of voters has decreased."""


@dataclass(frozen=True, slots=True)
class RoleSettings:
    """The part of the replicated settings that roles depend on."""

    replicas: int
    """Desired number of members. If 0, roles are only changed manually."""
    max_voters: int
    promote_after_seconds: float
    """Time after which an unresponsive voter is replaced. If 0, it keeps its vote."""
    leaving: frozenset[int]


@dataclass(frozen=True, slots=True)
class Candidate:
    """The leader's view of a member, as input to role decisions."""

    member_id: int
    number: int
    voter: bool
    caught_up: bool
    silent_seconds: float
    """Time since the member last answered the leader; 0 for the leader itself."""
    active: bool = True
    """Whether the member has responded within the last election timeout."""
    zone: str = ""
    entries_behind: int = 0
    standby: bool = False


class RoleChange(NamedTuple):
    """The desired voters, and the reason for the change."""

    voters: frozenset[int]
    cause: Cause


def largest_odd(number: int) -> int:
    """Returns the largest odd number that is at most ``number``, or 0 if there is none."""
    return number if number % 2 else max(0, number - 1)


def desired_voter_count(settings: RoleSettings, members: Collection[int]) -> int:
    """Returns the desired number of voters, assuming that every member is eligible."""
    staying = sum(1 for member in members if member not in settings.leaving)
    return largest_odd(min(settings.replicas, settings.max_voters, staying))


def desired_voters(
    settings: RoleSettings,
    candidates: Sequence[Candidate],
    leader_id: int,
    seconds_since_replacement: float,
    stable_seconds: float = 0.0,
) -> RoleChange | None:
    """Returns the voters that the leader should propose now, or None if no change is due.

    ``seconds_since_replacement`` is the time since a voter was last replaced (M14). ``stable_seconds`` is the time
    since this leader was elected, the voters changed, or a voter was unresponsive. A set of voters without a responsive
    quorum is never returned (M9).
    """
    if settings.replicas <= 0:
        return None
    voters = [candidate for candidate in candidates if candidate.voter]
    eligible = [
        candidate
        for candidate in candidates
        if candidate.voter or (candidate.caught_up and candidate.member_id not in settings.leaving)
    ]
    number = min(
        desired_voter_count(settings, [candidate.member_id for candidate in candidates]), largest_odd(len(eligible))
    )
    if number < 1:
        return None
    current = frozenset(candidate.member_id for candidate in voters)
    replaceable = _replaceable(settings, voters, leader_id, seconds_since_replacement)
    chosen = _choose(settings, eligible, number, leader_id, replaceable)
    change = RoleChange(chosen, _cause(settings, current, chosen))
    if chosen == current:
        moved = _spread(settings, eligible, leader_id, seconds_since_replacement, stable_seconds)
        if moved is None:
            return None
        change = RoleChange(moved, Cause.SPREAD)
    return change if _has_live_quorum(candidates, change.voters) else None


def surplus_learners(settings: RoleSettings, candidates: Sequence[Candidate]) -> frozenset[int]:
    """Returns the caught-up learners for which there is no vacancy. They become standbys (M7, M13)."""
    if settings.replicas <= 0:
        return frozenset()
    voters = sum(1 for candidate in candidates if candidate.voter)
    if voters < desired_voter_count(settings, [candidate.member_id for candidate in candidates]):
        return frozenset()
    return frozenset(
        candidate.member_id
        for candidate in candidates
        if not candidate.voter
        and not candidate.standby
        and candidate.caught_up
        and candidate.member_id not in settings.leaving
    )


def survives_zone_loss(zones: Sequence[str]) -> bool:
    """Returns True if the voters keep a majority when any one zone is lost. `zones` has one item per voter."""
    return not zones or max(Counter(zones).values()) <= (len(zones) - 1) // 2


def _choose(
    settings: RoleSettings, eligible: Sequence[Candidate], number: int, leader_id: int, replaceable: int | None
) -> frozenset[int]:
    """Selects `number` voters from `eligible`, one seat at a time in order of priority."""

    def rank(candidate: Candidate) -> int:
        if candidate.member_id in settings.leaving:
            return 3
        if not candidate.voter:
            return 1
        return 2 if candidate.member_id == replaceable else 0

    left = list(eligible)
    zones: Counter[str] = Counter()
    chosen: set[int] = set()
    while len(chosen) < number:
        best = min(left, key=_seat_order(rank, zones, leader_id))
        left.remove(best)
        chosen.add(best.member_id)
        zones[best.zone] += 1
    return frozenset(chosen)


def _seat_order(
    rank: Callable[[Candidate], int], zones: Counter[str], leader_id: int
) -> Callable[[Candidate], tuple[int, bool, bool, int, int, int, int]]:
    """Returns the sort key that ranks candidates for the next seat. `zones` counts the voters chosen in each zone."""

    def key(candidate: Candidate) -> tuple[int, bool, bool, int, int, int, int]:
        behind = 0 if candidate.voter else candidate.entries_behind
        return (
            rank(candidate),
            candidate.member_id != leader_id,
            not candidate.active,
            zones[candidate.zone],
            behind,
            candidate.number,
            candidate.member_id,
        )

    return key


def _cause(settings: RoleSettings, current: frozenset[int], chosen: frozenset[int]) -> Cause:
    if len(chosen) < len(current):
        return Cause.SURPLUS
    return Cause.SILENCE if current - chosen - settings.leaving else Cause.VACANCY


def _replaceable(
    settings: RoleSettings, voters: Sequence[Candidate], leader_id: int, seconds_since_replacement: float
) -> int | None:
    """Returns the ID of the one voter that may now be replaced for being unresponsive, or None."""
    after = settings.promote_after_seconds
    if after <= 0 or seconds_since_replacement < after:
        return None
    silent = [
        candidate
        for candidate in voters
        if candidate.silent_seconds >= after
        and candidate.member_id != leader_id
        and candidate.member_id not in settings.leaving
    ]
    return (
        max(silent, key=lambda candidate: (candidate.silent_seconds, candidate.member_id)).member_id if silent else None
    )


def _spread(
    settings: RoleSettings,
    eligible: Sequence[Candidate],
    leader_id: int,
    seconds_since_replacement: float,
    stable_seconds: float,
) -> frozenset[int] | None:
    """Returns the voters after moving one vote from the fullest zone to one with at least two fewer, or None.

    A vote moves only after a long stable period, and only if the loss of one zone would cost the quorum.
    """
    after = settings.promote_after_seconds
    voters = [candidate for candidate in eligible if candidate.voter]
    if after <= 0 or min(seconds_since_replacement, stable_seconds) < STABLE_PERIOD_FACTOR * after:
        return None
    if survives_zone_loss([candidate.zone for candidate in voters]) or any(
        candidate.member_id in settings.leaving for candidate in voters
    ):
        return None
    zones = Counter(candidate.zone for candidate in voters)
    fullest = max(zones.values())
    demotable = [
        candidate for candidate in voters if zones[candidate.zone] == fullest and candidate.member_id != leader_id
    ]
    promotable = [candidate for candidate in eligible if not candidate.voter and zones[candidate.zone] <= fullest - 2]
    if not demotable or not promotable:
        return None
    demoted = max(demotable, key=lambda candidate: (candidate.number, candidate.member_id))
    promoted = min(
        promotable,
        key=lambda candidate: (zones[candidate.zone], candidate.entries_behind, candidate.number, candidate.member_id),
    )
    return frozenset(candidate.member_id for candidate in voters if candidate is not demoted) | {promoted.member_id}


def _has_live_quorum(candidates: Sequence[Candidate], voters: frozenset[int]) -> bool:
    """Returns True if a majority of `voters` is responsive. The Raft core applies the same check (M9)."""
    live = sum(1 for candidate in candidates if candidate.active and candidate.member_id in voters)
    return live > len(voters) // 2
