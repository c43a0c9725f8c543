"""Distinguishes a log that lags from a log that has forked (M5).

Outdated disks that form a quorum of their old configuration elect a leader, and commit entries that the cluster never
had. Raft cannot repair that, and may not even notice it, because both sides can use the same terms and indexes.

The caller reports when a peer has committed voters that this log lacks. This member is then either lagging or outdated.
In both cases it must not lead. Until it has the missing entry, it checks each message for proof of a fork:

- A member with the missing entry has an earlier term than this member's last committed entry.
- A member with the missing entry is a second leader of this term.
- The leader's log differs from a committed entry, or has other data at the same index and term.

No correct peer sends such a message to a lagging member, however long the message was delayed. The exception is a vote
request, which does not show that its log is committed. It counts only if its sender is the reporting peer, and only an
election timeout after the report, because the report can overtake a request from before that peer caught up.
"""

from __future__ import annotations

from .core import InitialState
from .early_elections import EarlyElections
from .log import UNKNOWN_TERM
from .messages import Message, MessageType
from .types import NO_MEMBER, Config, Role


class Forks(EarlyElections):
    """The layer of `Raft` that checks the log of a member that lacks a committed configuration."""

    def __init__(self, config: Config, initial: InitialState) -> None:
        super().__init__(config, initial)
        self.has_forked = False
        """Whether a message has proven that this log has forked. The member must then stop permanently."""
        self._missing_index = 0
        """Index of a committed configuration that this log lacks, or 0 if none is known."""
        self._reporter = NO_MEMBER
        self._reported_tick = 0
        self._resend_index = 0
        """Index of a committed entry that the leader must send again for comparison, or 0."""

    def configuration_missing(self, index: int, reporter: int) -> None:
        """Records that the peer `reporter` has committed a configuration at `index` that this log lacks."""
        self._missing_index, self._reporter, self._reported_tick = index, reporter, self._tick
        log = self._log
        newest_first = range(log.committed, log.base_index, -1)
        # Empty entries are equal in both histories.
        self._resend_index = next((at for at in newest_first if log.entry(at).data), 0)
        if self.role is not Role.FOLLOWER:
            self._become_follower(self.term, NO_MEMBER)

    def configuration_received(self) -> None:
        """Records that this log no longer lacks the configuration."""
        self._missing_index = 0

    def _may_campaign(self) -> bool:
        return self._missing_index <= self._log.committed and super()._may_campaign()

    def _check_for_fork(self, message: Message) -> bool:
        """Returns `has_forked`, after checking whether `message` proves a fork."""
        if self._missing_index > self._log.committed and self._proves_fork(message):
            self.has_forked = True
        return self.has_forked

    def _proves_fork(self, message: Message) -> bool:
        kind, committed_term = message.type, self._log.term_at(self._log.committed)
        if kind in (MessageType.PRE_VOTE, MessageType.VOTE):
            has_entry = message.sender == self._reporter and message.index >= self._missing_index
            follows_report = self._tick - self._reported_tick >= self.config.election_ticks
            return has_entry and follows_report and message.log_term < committed_term
        if kind not in (MessageType.APPEND, MessageType.HEARTBEAT):
            return False
        is_append = kind == MessageType.APPEND
        has_entry = (message.commit if is_append else message.index) >= self._missing_index
        has_led_this_term = self._forwards_term == self.term
        had_other_leader = has_led_this_term or self.leader_id not in (NO_MEMBER, message.sender)
        is_second_leader = message.term == self.term and had_other_leader
        if has_entry and (message.term < committed_term or is_second_leader):
            return True
        return is_append and message.term >= self.term and not is_second_leader and self._differs_from(message)

    def _differs_from(self, append: Message) -> bool:
        """Returns whether the leader's entries contradict this log."""
        log = self._log
        for entry in append.entries.items:
            has_same_term = entry.index > log.base_index and log.term_at(entry.index) == entry.term
            if has_same_term and log.entry(entry.index).data != entry.data:
                return True
        return self._contradicts_commit(append)

    def _contradicts_commit(self, append: Message) -> bool:
        """Returns whether the leader's log has another term at a committed index. The last common index decides."""
        log = self._log
        if append.index > log.committed:
            return False
        overlap = min(log.committed - append.index, len(append.entries.items))
        term = append.entries.items[overlap - 1].term if overlap else append.log_term
        own_term = log.term_at(append.index + overlap)
        return term > log.term_at(log.committed) if own_term == UNKNOWN_TERM else term != own_term

    def _handle_append(self, message: Message) -> None:
        """Makes the leader send one committed entry again, because equal terms do not prove equal logs here."""
        index = self._resend_index
        if self._missing_index and message.match < index <= message.index and index > self._log.base_index:
            kind, term = MessageType.APPEND_RESPONSE, self._log.term_at(index - 1)
            self._send(self._rejection(message, kind, index=message.index, match=index - 1, log_term=term))
        else:
            super()._handle_append(message)
