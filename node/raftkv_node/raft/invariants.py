"""The named invariants of the consensus core, and the function that checks them.

The names come from the Raft paper (figure 3 and section 5) and from this project's durability and membership rules.
`docs/internals/raft.md` explains each one. The simulator checks the cluster-wide invariants under the same names.

A violation means a bug or data loss, and the member must stop before it sends anything else. The check is therefore an
ordinary `if`, because `python -O` strips `assert`.
"""

from __future__ import annotations

from enum import Enum


class Invariant(Enum):
    """The invariants by name. Each value is the description that is reported on a violation."""

    ELECTION_SAFETY = "at most one leader is elected in a term"
    TERM_MONOTONIC = "the term of a member never decreases"
    VOTE_ONCE = "a member casts at most one vote in a term"
    LEADER_APPEND_ONLY = "a leader never overwrites or deletes entries of its log"
    LOG_MATCHING = (
        "entries are contiguous, their terms never decrease, equal (term, index) means equal logs up to there"
    )
    LEADER_COMPLETENESS = "a committed entry is in the log of every later leader, so it is never truncated"
    STATE_MACHINE_SAFETY = "entries are applied once, in order, and only when they are committed"
    COMMIT_MONOTONIC = "the commit index never decreases and never passes the last index"
    COMMIT_OWN_TERM = "a leader commits by counting only entries of its own term (section 5.4.2)"
    OWN_MATCH_DURABLE = "D4: a leader counts itself only up to its own durable index"
    MATCH_NEVER_LOWERED = "M15: within a term a leader's match index for a member never decreases"
    HEARTBEAT_COMMIT_BOUNDED = "M15: a heartbeat's commit index is at most its receiver's match index"
    ONE_CHANGE_IN_FLIGHT = "M8: a configuration is appended only when the one before it is committed"
    OWN_TERM_BEFORE_CHANGE = "M8: no configuration is appended before an entry of the leader's own term is committed"
    REMOVED_NEVER_RETURNS = "M4: an id in the removed set never leaves it and is never a member again"
    PERSISTENCE_IN_ORDER = "the caller reports persistence in order, and only for Readys that it has received"
    SNAPSHOT_ABOVE_COMMIT = "a snapshot replaces a log only above the member's commit index"
    RELEASED_BELOW_COMMIT = "D14: entries are released only up to the committed and durable index"
    WINDOW_BELOW_APPLIED = "entries leave the memory window only when they are applied and durable"


class InvariantViolation(Exception):
    """An invariant is violated. The member must stop, because its further output cannot be trusted."""

    def __init__(self, name: Invariant, detail: str) -> None:
        super().__init__(f"{name.name}: {name.value} ({detail})")
        self.name = name
        self.detail = detail


def invariant(name: Invariant, condition: bool, detail: str = "") -> None:
    """Raises `InvariantViolation` unless `condition` is true. Hot paths test inline to avoid the call."""
    if not condition:
        raise InvariantViolation(name, detail)
