"""Replaces a leader whose connections have closed, without waiting for the election timeout.

The kernel closes the connections of a process that exits. A follower that has lost all of its connections to the leader
stops ignoring vote requests, and the voters start pre-votes one tick apart, in the order of their IDs.

The report can be a false alarm, for example after a firewall has reset the connections. An early pre-vote therefore
changes neither the role nor the known leader, and the leader's next message cancels it. The member becomes a candidate
only if a quorum has stopped waiting too. The ordinary election timer keeps running, so a failed attempt delays nothing.
"""

from __future__ import annotations

from .core import InitialState
from .elections import Elections
from .messages import REJECT, Message, MessageType
from .quorum import VoteResult, has_majority, joint_count_votes
from .types import LEADER, NO_MEMBER, Config


class EarlyElections(Elections):
    """The layer of `Raft` that runs pre-votes on a follower whose leader is disconnected."""

    def __init__(self, config: Config, initial: InitialState) -> None:
        super().__init__(config, initial)
        self._is_leader_disconnected = False
        """While this is set, `_votes` is not empty if and only if this follower's early pre-vote is running."""
        self._pre_vote_tick = 0
        """The tick at which the early pre-vote starts. Its requests are repeated at every later tick."""
        self._ignored_pre_vote: Message | None = None
        self._ignored_tick = 0

    def leader_disconnected(self) -> None:
        """Records that all connections to the leader have closed."""
        has_other_leader = self.role is not LEADER and self.leader_id != NO_MEMBER
        survives_false_alarm = self.config.pre_vote and self.config.check_quorum
        if self._is_leader_disconnected or not has_other_leader or not survives_false_alarm:
            return
        self._is_leader_disconnected = True
        # The next tick may be imminent, so only the one after it leaves the first voter a whole interval.
        self._pre_vote_tick = self._tick + 1 + self._rank()
        if self._rank() == 0:
            self._pre_vote_early()
        ignored, self._ignored_pre_vote = self._ignored_pre_vote, None
        if ignored is not None and ignored.term > self.term and self._tick - self._ignored_tick <= 1:
            self._handle_vote_request(ignored)

    def tick(self) -> None:
        super().tick()
        if self._is_leader_disconnected and self._tick >= self._pre_vote_tick:
            self._pre_vote_early()

    def _rank(self) -> int:
        """Returns the number of voters that start their pre-votes before this member."""
        return len([voter for voter in self.configuration.all_voters if voter < self.id and voter != self.leader_id])

    def _in_lease(self) -> bool:
        return not self._is_leader_disconnected and super()._in_lease()

    def _ignore_vote_request(self, message: Message) -> None:
        """Keeps a pre-vote briefly, because its sender may only have been the first to notice the leader's exit."""
        if message.type == MessageType.PRE_VOTE:
            self._ignored_pre_vote, self._ignored_tick = message, self._tick

    def _cancel_early_election(self) -> None:
        self._is_leader_disconnected = False
        self._votes = {}

    def _leave_role(self) -> None:
        super()._leave_role()
        self._cancel_early_election()

    def _may_campaign_early(self) -> bool:
        return self._may_campaign() and self.configuration.is_voter(self.id) and not self.storage_stalled

    def _pre_vote_early(self) -> None:
        if self._may_campaign_early():
            self._request_votes(MessageType.PRE_VOTE, self.term + 1, 0)
            self._count_early_grant(self.id)

    def _count_early_grant(self, voter: int) -> None:
        self._votes[voter] = True
        configuration = self.configuration
        result = joint_count_votes(configuration.voters, configuration.voters_outgoing, self._votes)
        if result == VoteResult.WON and self._may_campaign_early():
            self._campaign_vote(force=False)

    def _handle_vote_response(self, message: Message) -> None:
        is_early_pre_vote = self._is_leader_disconnected and bool(self._votes)
        is_grant = message.type == MessageType.PRE_VOTE_RESPONSE and not message.flags & REJECT
        if is_early_pre_vote and is_grant and message.term == self.term + 1:
            self._count_early_grant(message.sender)
        else:
            super()._handle_vote_response(message)

    def _handle_vote_request(self, message: Message) -> None:
        """Also keeps a single early pre-vote running, because a split vote would cost a whole election timeout."""
        super()._handle_vote_request(message)
        if not self._is_leader_disconnected or message.type != MessageType.PRE_VOTE or message.term <= self.term:
            return
        if not self._log_is_up_to_date(message.log_term, message.index):
            if self._is_own_vote_required():
                self._pre_vote_early()
            return
        has_same_log = message.log_term == self.last_term and message.index == self.last_index
        precedes_sender = bool(self._votes) and has_same_log and self.id < message.sender
        if not precedes_sender:
            self._votes = {}
            self._pre_vote_tick = self._tick + 2 + self._rank()

    def _is_own_vote_required(self) -> bool:
        """Returns whether no candidate can win without this member while the leader is absent."""
        voters = self.configuration.voters
        return not has_majority(voters, voters - {self.id, self.leader_id})
