"""Pure functions with which the leader chooses the voters (M7, M8, M9, M12, M14).

The operator changes membership, and the leader changes roles. :func:`wished_voters` computes the desired voters from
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

CALM_FACTOR = 10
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


def wished_number(settings: RoleSettings, members: Collection[int]) -> int:
    """Returns the desired number of voters, assuming that every member is eligible."""
    staying = sum(1 for member in members if member not in settings.leaving)
    return largest_odd(min(settings.replicas, settings.max_voters, staying))


def wished_voters(
    settings: RoleSettings,
    candidates: Sequence[Candidate],
    leader_id: int,
    seconds_since_swap: float,
    seconds_of_calm: float = 0.0,
) -> RoleChange | None:
    """Returns the voters that the leader should propose now, or None if no change is due.

    ``seconds_since_swap`` is the time since a voter was last replaced (M14). ``seconds_of_calm`` is the time since this
    leader was elected, the voters changed, or a voter was unresponsive. A set of voters without a responsive quorum is
    never returned (M9).
    """
    if settings.replicas <= 0:
        return None
    voters = [one for one in candidates if one.voter]
    fit = [one for one in candidates if one.voter or (one.caught_up and one.member_id not in settings.leaving)]
    number = min(wished_number(settings, [one.member_id for one in candidates]), largest_odd(len(fit)))
    if number < 1:
        return None
    present = frozenset(one.member_id for one in voters)
    swappable = _swappable(settings, voters, leader_id, seconds_since_swap)
    chosen = _choose(settings, fit, number, leader_id, swappable)
    change = RoleChange(chosen, _cause(settings, present, chosen))
    if chosen == present:
        moved = _spread(settings, fit, leader_id, seconds_since_swap, seconds_of_calm)
        if moved is None:
            return None
        change = RoleChange(moved, Cause.SPREAD)
    return change if _has_live_quorum(candidates, change.voters) else None


def surplus_learners(settings: RoleSettings, candidates: Sequence[Candidate]) -> frozenset[int]:
    """Returns the caught-up learners for which there is no vacancy. They become standbys (M7, M13)."""
    if settings.replicas <= 0:
        return frozenset()
    voters = sum(1 for one in candidates if one.voter)
    if voters < wished_number(settings, [one.member_id for one in candidates]):
        return frozenset()
    return frozenset(
        one.member_id
        for one in candidates
        if not one.voter and not one.standby and one.caught_up and one.member_id not in settings.leaving
    )


def survives_zone_loss(zones: Sequence[str]) -> bool:
    """Returns True if the voters keep a majority when any one zone is lost. `zones` has one item per voter."""
    return not zones or max(Counter(zones).values()) <= (len(zones) - 1) // 2


def _choose(
    settings: RoleSettings, fit: Sequence[Candidate], number: int, leader_id: int, swappable: int | None
) -> frozenset[int]:
    """Selects `number` voters from `fit`, one seat at a time in order of priority."""

    def rank(one: Candidate) -> int:
        if one.member_id in settings.leaving:
            return 3
        if not one.voter:
            return 1
        return 2 if one.member_id == swappable else 0

    left = list(fit)
    zones: Counter[str] = Counter()
    chosen: set[int] = set()
    while len(chosen) < number:
        best = min(left, key=_place(rank, zones, leader_id))
        left.remove(best)
        chosen.add(best.member_id)
        zones[best.zone] += 1
    return frozenset(chosen)


def _place(
    rank: Callable[[Candidate], int], zones: Counter[str], leader_id: int
) -> Callable[[Candidate], tuple[int, bool, bool, int, int, int, int]]:
    """Returns the sort key that ranks candidates for the next seat. `zones` counts the voters chosen in each zone."""

    def key(one: Candidate) -> tuple[int, bool, bool, int, int, int, int]:
        behind = 0 if one.voter else one.entries_behind
        return (
            rank(one),
            one.member_id != leader_id,
            not one.active,
            zones[one.zone],
            behind,
            one.number,
            one.member_id,
        )

    return key


def _cause(settings: RoleSettings, present: frozenset[int], chosen: frozenset[int]) -> Cause:
    if len(chosen) < len(present):
        return Cause.SURPLUS
    return Cause.SILENCE if present - chosen - settings.leaving else Cause.VACANCY


def _swappable(
    settings: RoleSettings, voters: Sequence[Candidate], leader_id: int, seconds_since_swap: float
) -> int | None:
    """Returns the ID of the one voter that may now be replaced for being unresponsive, or None."""
    after = settings.promote_after_seconds
    if after <= 0 or seconds_since_swap < after:
        return None
    silent = [
        one
        for one in voters
        if one.silent_seconds >= after and one.member_id != leader_id and one.member_id not in settings.leaving
    ]
    return max(silent, key=lambda one: (one.silent_seconds, one.member_id)).member_id if silent else None


def _spread(
    settings: RoleSettings,
    fit: Sequence[Candidate],
    leader_id: int,
    seconds_since_swap: float,
    seconds_of_calm: float,
) -> frozenset[int] | None:
    """Returns the voters after moving one vote from the fullest zone to one with at least two fewer, or None.

    A vote moves only after a long stable period, and only if the loss of one zone would cost the quorum.
    """
    after = settings.promote_after_seconds
    voters = [one for one in fit if one.voter]
    if after <= 0 or min(seconds_since_swap, seconds_of_calm) < CALM_FACTOR * after:
        return None
    if survives_zone_loss([one.zone for one in voters]) or any(one.member_id in settings.leaving for one in voters):
        return None
    zones = Counter(one.zone for one in voters)
    fullest = max(zones.values())
    givers = [one for one in voters if zones[one.zone] == fullest and one.member_id != leader_id]
    takers = [one for one in fit if not one.voter and zones[one.zone] <= fullest - 2]
    if not givers or not takers:
        return None
    giver = max(givers, key=lambda one: (one.number, one.member_id))
    taker = min(takers, key=lambda one: (zones[one.zone], one.entries_behind, one.number, one.member_id))
    return frozenset(one.member_id for one in voters if one is not giver) | {taker.member_id}


def _has_live_quorum(candidates: Sequence[Candidate], voters: frozenset[int]) -> bool:
    """Returns True if a majority of `voters` is responsive. The Raft core applies the same check (M9)."""
    live = sum(1 for one in candidates if one.active and one.member_id in voters)
    return live > len(voters) // 2
