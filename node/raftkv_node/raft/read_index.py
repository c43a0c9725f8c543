"""The ReadIndex protocol on the leader, and read forwarding on other members. `reads.py` explains the design."""

from __future__ import annotations

from raftkv_node.raft.messages import Message, MessageType
from raftkv_node.raft.quorum import has_majority, joint_agreed_value
from raftkv_node.raft.reads import ReadFailureReason, ReadRequest, ReadState
from raftkv_node.raft.snapshots import Snapshots
from raftkv_node.raft.types import LEADER, NO_MEMBER


class ReadIndex(Snapshots):
    """The layer of `Raft` that implements linearizable reads."""

    def read_index(self, context: bytes) -> None:
        """Requests an index at which a linearizable read may be served.

        A later Ready has exactly one `ReadState` or `ReadFailure` with this context. A leader holds the read until it
        has committed an entry of its own term. Use a new context for each attempt.
        """
        waiting = self._reads.count if self.role is LEADER else self._forwarded_reads.count
        if self.role is not LEADER and self.leader_id == NO_MEMBER:
            self._fail_reads((context,), ReadFailureReason.NO_LEADER)
        elif waiting >= self.config.max_pending_reads:
            self._fail_reads((context,), ReadFailureReason.OVERLOADED)
        elif self.role is LEADER:
            self._reads.unsealed.append(ReadRequest(NO_MEMBER, 0, context))
            self._flush_needed = True
        else:
            self._forwarded_reads.add(context)
            self._flush_needed = True

    def _flush_reads(self) -> None:
        """Confirms the reads of this turn, or forwards them to the leader."""
        if self.role is LEADER:
            if self._reads.unsealed and self._may_serve_reads():
                self._mark_senders_eager()
                self._answer_reads_confirmed_by_senders()
                if self._reads.unsealed:
                    self._start_read_round()
        elif self._forwarded_reads.unsent:
            # The response takes up to two round trips, and a leader tolerates one of up to an election timeout.
            number = self._forwarded_reads.send(self._tick + 2 * self.config.election_ticks)
            self._send(Message(MessageType.READ_INDEX, self.id, self.leader_id, self.term, sequence=number))

    def _may_serve_reads(self) -> bool:
        """Returns whether the leader has committed an entry of its own term.

        Until then, its commit index may be behind writes that were already acknowledged to clients.
        """
        return self._own_term_committed()

    def _mark_senders_eager(self) -> None:
        """Sends the commit index in this turn to each member that holds a read until it has applied that index.

        This waits for the end of the turn, because an acknowledgement that follows the request can clear the mark.
        """
        for request in self._reads.unsealed:
            if request.origin != NO_MEMBER and request.origin in self._progress:
                self._progress[request.origin].eager = True

    def _answer_reads_confirmed_by_senders(self) -> None:
        """Answers the forwarded reads that need no round, and leaves the others unsealed."""
        requests, self._reads.unsealed = self._reads.unsealed, []
        for request in requests:
            if request.origin != NO_MEMBER and self._forms_quorum_with(request.origin):
                self._answer_read(request, self._log.committed)
            else:
                self._reads.unsealed.append(request)

    def _forms_quorum_with(self, sender: int) -> bool:
        """Returns whether this leader and the sender of a forwarded read are a majority of each active voter set.

        The read then needs no round, because this leader's commit index covers every write that was acknowledged
        before the read began:

        1. The sender created its request after the read began, and the request carries the sender's term at that time.
           `step` passes on only a request of this leader's term.
        2. This leader is still in that term. Terms never decrease, so neither member was in a later term when the
           read began. Neither had therefore voted in a later term.
        3. Any quorum that could elect a successor includes one of the two, because they are a quorum of the active
           configuration, and only one change is uncommitted at a time (M8). So no later term had a leader then.
        4. Every acknowledged write was therefore committed in this term or before it, and `_may_serve_reads` holds.

        An echo of a new round proves exactly step 1 for its sender. A delayed or duplicated request changes nothing,
        because its response serves only the reads that had begun before the request was created.
        """
        configuration, witnesses = self.configuration, (self.id, sender)
        return has_majority(configuration.voters, witnesses) and has_majority(configuration.voters_outgoing, witnesses)

    def _start_read_round(self) -> None:
        self._reads.seal(self._next_read_round(), self._log.committed)
        if self._peers:
            self._send_heartbeats()
        self._confirm_reads()

    def _next_read_round(self) -> int:
        """Returns a round number that no heartbeat of this term has carried yet."""
        return self._reads.sequence + 1

    def _confirmed_round(self) -> int:
        """Returns the latest read round that a quorum has echoed."""
        rounds = {member: progress.acked_sequence for member, progress in self._progress.items()}
        rounds[self.id] = self._reads.sequence
        configuration = self.configuration
        return joint_agreed_value(configuration.voters, configuration.voters_outgoing, rounds)

    def _confirm_reads(self) -> None:
        """Answers the reads whose round a quorum has echoed."""
        if self._reads.count:
            for batch in self._reads.confirmed(self._confirmed_round()):
                for request in batch.requests:
                    self._answer_read(request, batch.index)

    def _answer_read(self, request: ReadRequest, index: int) -> None:
        if request.origin == NO_MEMBER:
            self._read_states.append(ReadState(index, request.context))
        else:
            kind = MessageType.READ_INDEX_RESPONSE
            self._send(Message(kind, self.id, request.origin, self.term, index=index, sequence=request.number))

    def _handle_heartbeat_response(self, message: Message) -> None:
        super()._handle_heartbeat_response(message)
        self._confirm_reads()

    def _handle_read_index(self, message: Message) -> None:
        """Queues a forwarded read request. If it cannot be accepted, it is dropped and times out at the sender."""
        if self.role is LEADER and self._reads.count < self.config.max_pending_reads:
            self._reads.unsealed.append(ReadRequest(message.sender, message.sequence, b""))
            self._flush_needed = True

    def _handle_read_index_response(self, message: Message) -> None:
        for context in self._forwarded_reads.answered(message.sequence):
            self._read_states.append(ReadState(message.index, context))

    def fail_forwarded_reads(self) -> None:
        """Fails the reads that wait for the leader, so that the caller can retry them on a new connection."""
        self._fail_reads(self._forwarded_reads.drain(), ReadFailureReason.TIMED_OUT)

    def _expire_reads(self) -> None:
        """Fails forwarded reads whose deadline has passed without a response."""
        if self._forwarded_reads.count:
            self._fail_reads(self._forwarded_reads.expired(self._tick), ReadFailureReason.TIMED_OUT)
