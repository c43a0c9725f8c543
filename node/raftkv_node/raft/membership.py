"""Configuration changes, one at a time (M8, M9). Voter changes use joint consensus, and others a single entry."""

from __future__ import annotations

from collections.abc import Collection

from raftkv_node.raft.read_index import ReadIndex

from .configuration import Configuration, ConfigurationChange
from .errors import ChangeRefusedError, ConfigurationError, NotLeaderError, ProposalPausedError, ProposalReason
from .invariants import Invariant, invariant
from .messages import Message, MessageType
from .quorum import has_majority
from .types import LEADER, NO_MEMBER, EntryType, ProposalRef


class Membership(ReadIndex):
    """The layer of `Raft` that implements configuration changes."""

    def propose_configuration(self, change: ConfigurationChange, decided_at_index: int) -> ProposalRef:
        """Appends a configuration change that the caller based on the committed configuration at `decided_at_index`.

        A change of the voter set enters a joint configuration. The leader leaves it automatically once it is committed.

        Raises `NotLeaderError`, `ProposalPausedError` (during a leadership transfer), or `ChangeRefusedError` with the
        reason CHANGE_IN_FLIGHT, NO_OWN_TERM_COMMIT, STALE_CONFIGURATION, DEAD_QUORUM or INVALID_CHANGE.
        """
        if self.role is not LEADER:
            raise NotLeaderError(self.leader_id)
        if self._transferee:
            raise ProposalPausedError(
                ProposalReason.TRANSFERRING, f"leadership is being transferred to {self._transferee:x}"
            )
        if not self._change_has_own_term():
            raise ChangeRefusedError(
                ProposalReason.NO_OWN_TERM_COMMIT, "no entry of this leader's term is committed yet"
            )
        if self._change_in_flight():
            raise ChangeRefusedError(
                ProposalReason.CHANGE_IN_FLIGHT, f"the change at index {self.configuration_index} is not finished"
            )
        if decided_at_index != self.configuration_index:
            detail = (
                f"the change is based on the configuration at index {decided_at_index}, but the current one is at "
                f"index {self.configuration_index}"
            )
            raise ChangeRefusedError(ProposalReason.STALE_CONFIGURATION, detail)
        try:
            target = self.configuration.change(change)
        except ConfigurationError as error:
            raise ChangeRefusedError(ProposalReason.INVALID_CHANGE, str(error)) from error
        if not self._new_quorum_active(target.voters):
            raise ChangeRefusedError(
                ProposalReason.DEAD_QUORUM, "no quorum of the new voters has responded within the last election timeout"
            )
        return self._append_change(target)

    def _change_has_own_term(self) -> bool:
        """Returns whether an entry of the leader's term is committed, which M8 requires before any change."""
        return self._own_term_committed()

    def _change_in_flight(self) -> bool:
        """Returns whether the last configuration is uncommitted or still joint (M8)."""
        return self.configuration_index > self._log.committed or self.configuration.joint

    def _new_quorum_active(self, voters: Collection[int]) -> bool:
        """Returns whether a quorum of the new voters has responded within the last election timeout (M9).

        The leader counts as having responded.
        """
        return has_majority(voters, self._live_members())

    def _live_members(self) -> set[int]:
        """Returns the leader itself and the members that have responded within the last election timeout."""
        since = self._tick - self.config.election_ticks
        live = {member for member, progress in self._progress.items() if progress.answered_tick >= since}
        live.add(self.id)
        return live

    def _append_change(self, target: Configuration) -> ProposalRef:
        invariant(Invariant.OWN_TERM_BEFORE_CHANGE, self._change_has_own_term(), f"term {self.term}")
        settled = self.configuration_index <= self._log.committed
        invariant(Invariant.ONE_CHANGE_IN_FLIGHT, settled, f"the configuration at index {self.configuration_index}")
        return self._append_as_leader(EntryType.CONFIG, target.encode())

    def _after_commit(self) -> None:
        """Handles a commit on the leader: releases waiting reads, leaves a joint configuration, or steps down.

        The leader steps down if the committed configuration no longer lists it as a voter.
        """
        if self._reads.unsealed:
            self._flush_needed = True
        if not self._own_term_committed() or self.configuration_index > self._log.committed:
            return
        if self.configuration.joint:
            self._append_change(self.configuration.leave())
        elif self.id not in self.configuration.voters:
            self._step_down()

    def _step_down(self) -> None:
        """Transfers leadership to the most up-to-date voter and steps down, once this leader's removal is committed."""
        successors = [
            (self._progress[member].match, -member) for member in self.configuration.voters if member in self._progress
        ]
        self._send_appends()
        if successors:
            match, negated = max(successors)
            if match >= self.configuration_index:
                self._send(Message(MessageType.TIMEOUT_NOW, self.id, -negated, self.term))
        self._become_follower(self.term, NO_MEMBER)
