"""Errors of the consensus core that a caller is expected to handle."""

from __future__ import annotations

from enum import IntEnum


class RaftError(Exception):
    """Base class of the core's recoverable errors. `InvariantViolation` is fatal and is not a subclass."""


class ProposalReason(IntEnum):
    """The reason why a proposal was rejected. The values are sent in PROPOSE_REJECTED: never renumber them."""

    NOT_LEADER = 1
    NO_LEADER = 2
    TRANSFERRING = 3
    UNCOMMITTED_LIMIT = 4
    TOO_LARGE = 5
    CHANGE_IN_FLIGHT = 6
    NO_OWN_TERM_COMMIT = 7
    STALE_CONFIGURATION = 8
    DEAD_QUORUM = 9
    INVALID_CHANGE = 10


class ProposalError(RaftError):
    """A proposal was rejected and is definitely not in the log, so the client can safely retry it."""

    def __init__(self, reason: ProposalReason, detail: str) -> None:
        super().__init__(detail)
        self.reason = reason
        self.detail = detail


class NotLeaderError(ProposalError):
    """This member is not the leader. `leader_id` is the current leader, or 0 if unknown."""

    def __init__(self, leader_id: int) -> None:
        known = f"member {leader_id:x} is the leader" if leader_id else "no leader is known"
        super().__init__(ProposalReason.NOT_LEADER if leader_id else ProposalReason.NO_LEADER, known)
        self.leader_id = leader_id


class ProposalPausedError(ProposalError):
    """The leader temporarily rejects proposals: a leadership transfer is running, or too many bytes are uncommitted."""


class ChangeRefusedError(ProposalError):
    """A configuration change violates M8 or M9, or is invalid. `reason` identifies the cause."""


class ConfigurationError(RaftError):
    """A configuration is malformed, or a change to one is impossible."""


class ConfigurationTooNew(ConfigurationError):
    """A configuration has a later format version, which only a newer release can read."""


class MessageError(RaftError):
    """The input is not a valid message of this protocol version."""


class LostLogError(RaftError):
    """This member has lost entries that it acknowledged to the leader as durable (M15, *proven lost*).

    The member must never vote or acknowledge again. The process exits with the *proven lost* exit code.
    """

    def __init__(self, leader_id: int, term: int, match: int, durable_index: int) -> None:
        super().__init__(
            f"leader {leader_id:x} of term {term} recorded that this member acknowledged index {match}, but the local "
            f"log ends at {durable_index}"
        )
        self.leader_id = leader_id
        self.term = term
        self.match = match
        self.durable_index = durable_index
