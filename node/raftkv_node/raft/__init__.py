"""Raft consensus as a pure state machine, with no clock, socket or thread, and only injected randomness.

`Raft` is the entry point. `docs/internals/raft.md` describes the contract with the caller, the roles, the messages and
the invariants. Comments cite the Raft paper (Ongaro and Ousterhout 2014, "the paper"), the dissertation (Ongaro 2014,
"thesis"), and the project's durability (D) and membership (M) rules.
"""

from .configuration import Configuration, ConfigurationChange, initial_configuration
from .core import InitialState
from .errors import (
    ChangeRefusedError,
    ConfigurationError,
    ConfigurationTooNew,
    LostLogError,
    MessageError,
    NotLeaderError,
    ProposalError,
    ProposalPausedError,
    ProposalReason,
    RaftError,
)
from .invariants import Invariant, InvariantViolation, invariant
from .messages import NO_ENTRIES, EntryBlock, Flag, Message, MessageType, decode_message, encode_message
from .progress import ProgressState
from .raft import MemberStatus, Raft, Status
from .reads import ReadFailure, ReadFailureReason, ReadState
from .ready import ConfigurationInForce, FetchRequest, Ready, RejectedProposal, Snapshot, SoftState
from .types import NO_MEMBER, Config, Entry, EntryType, HardState, ProposalRef, Role

__all__ = [
    "NO_ENTRIES",
    "NO_MEMBER",
    "ChangeRefusedError",
    "Config",
    "Configuration",
    "ConfigurationChange",
    "ConfigurationError",
    "ConfigurationInForce",
    "ConfigurationTooNew",
    "Entry",
    "EntryBlock",
    "EntryType",
    "FetchRequest",
    "Flag",
    "HardState",
    "InitialState",
    "Invariant",
    "InvariantViolation",
    "LostLogError",
    "MemberStatus",
    "Message",
    "MessageError",
    "MessageType",
    "NotLeaderError",
    "ProgressState",
    "ProposalError",
    "ProposalPausedError",
    "ProposalReason",
    "ProposalRef",
    "Raft",
    "RaftError",
    "ReadFailure",
    "ReadFailureReason",
    "ReadState",
    "Ready",
    "RejectedProposal",
    "Role",
    "Snapshot",
    "SoftState",
    "Status",
    "decode_message",
    "encode_message",
    "initial_configuration",
    "invariant",
]
