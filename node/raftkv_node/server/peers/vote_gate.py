"""Blocks a member's votes and acknowledgements until its disk is shown to be the newest one (M5).

A member on a volume that was restored from a snapshot, or on a copy of a disk, has forgotten votes and entries. It must
never vote or acknowledge again. `docs/decisions/0005-openings.md` has the full argument and the traces. In short, a
member takes part once one of these conditions holds:

1. **Its log buffer proves it.** The member recovered from a log buffer that was in use (not marked clean), in memory
   outside its disk. That buffer cannot be older than the disk. Rows 5 to 7 and 12 of the decision table show that the
   disk is not older either.
2. **It is the only voter.** No other member depends on its promises. If the disk is older than the other members, they
   report that while this member waits for its election timeout (`Admission.handle_generations`).
3. **A quorum of voters, not counting itself, has durably stored its log generation.** If there are fewer other voters
   than a quorum, all of them must have. Any earlier generation was stored by at least (quorum - 1) of the other voters.
   That set and a quorum of the others must overlap. So if a newer generation ever existed, one of the responding voters
   knows it and rejects the member.
4. **Other voters stay unavailable**, and the member is configured to proceed. No quorum of the others was reachable for
   ``gate_timeout_seconds``, and a quorum that includes this member has stored the generation. A member needs this rule
   to recover from a crash while the cluster has as many members down as it can tolerate. Proceeding is safe unless this
   disk was also restored, which is one more disk failure than the cluster is designed for. With a value of 0, the
   member waits indefinitely instead.

A non-voter needs a quorum of the voters too, because it may have voted in the past.

The gate is closed at each start. Once open, it stays open for the life of the process.
"""

from __future__ import annotations

from collections.abc import Collection
from enum import StrEnum
from typing import NamedTuple

from raftkv_node.raft.quorum import majority


class VoterSets(NamedTuple):
    """The voters whose confirmation counts. During a joint configuration, both sets are non-empty."""

    voters: frozenset[int] = frozenset()
    voters_outgoing: frozenset[int] = frozenset()


class Reason(StrEnum):
    """The reason why the gate is open."""

    RING = "the log buffer proves that the disk is not an older copy"
    ALONE = "there is no other voter"
    STORED = "a quorum of the other voters has stored this member's log generation"
    TIMEOUT = "timed out waiting for unreachable voters, and no reachable voter knows a newer disk of this member"


def others_needed(own: int, voters: Collection[int]) -> int:
    """Returns how many other voters must store this member's log generation: a quorum, or all if there are fewer."""
    others = len(voters) - (own in voters)
    return min(majority(len(voters)), others)


def others_needed_after_timeout(own: int, voters: Collection[int]) -> int:
    """Returns how many other voters suffice after the timeout: enough to form a quorum together with this member."""
    return majority(len(voters)) - (own in voters)


class Gate:
    """Decides whether this process may take part in consensus, based on evidence that its disk is the newest."""

    def __init__(self, own: int, ring_proof: bool, gate_timeout_seconds: float) -> None:
        self._own = own
        self._timeout_seconds = gate_timeout_seconds
        self._closed_since: float | None = None
        self.stored_by: set[int] = set()
        """Members that have reported that they stored this member's current log generation."""
        self.reason: Reason | None = Reason.RING if ring_proof else None

    @property
    def is_open(self) -> bool:
        return self.reason is not None

    def check(self, voter_sets: VoterSets, now: float) -> bool:
        """Opens the gate if one of its conditions holds. Returns True only if this call opened it.

        An electorate without voters means that the configuration is not known yet.
        """
        if self.is_open or not voter_sets.voters:
            return False
        sets = [voters for voters in voter_sets if voters]
        if self._closed_since is None:
            self._closed_since = now
        if all(voters == {self._own} for voters in sets):
            self.reason = Reason.ALONE
        elif all(self._stored(voters) >= others_needed(self._own, voters) for voters in sets):
            self.reason = Reason.STORED
        elif self.seconds_left(now) == 0 and self.lacks_only_timeout(voter_sets):
            self.reason = Reason.TIMEOUT
        return self.is_open

    def seconds_left(self, now: float) -> float | None:
        """Returns the time until the timeout, or None if the timeout is disabled or has not started."""
        if not self._timeout_seconds or self._closed_since is None:
            return None
        return max(0.0, self._timeout_seconds - (now - self._closed_since))

    def lacks_only_timeout(self, voter_sets: VoterSets) -> bool:
        """Returns whether the gate is closed, and a quorum that includes this member has stored its generation."""
        sets = [voters for voters in voter_sets if voters]
        return (
            not self.is_open
            and self._closed_since is not None
            # In a joint configuration, this member must be a voter in one of the sets. For a set without it, the check
            # below requires the same quorum of others as rule 3.
            and any(self._own in voters for voters in sets)
            and all(self._stored(voters) >= others_needed_after_timeout(self._own, voters) for voters in sets)
        )

    def _stored(self, voters: Collection[int]) -> int:
        return sum(1 for voter in voters if voter in self.stored_by and voter != self._own)
