"""The ReadIndex protocol on the leader, and read forwarding on other members. `reads.py` explains the design."""

from __future__ import annotations

from raftkv_node.raft.messages import Message, MessageType
from raftkv_node.raft.quorum import joint_agreed_value
from raftkv_node.raft.reads import ReadBatch, ReadFailureReason, ReadRequest, ReadState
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
        """Starts a confirmation round for the reads of this turn, or forwards them to the leader."""
        if self.role is LEADER:
            if self._reads.unsealed and self._may_serve_reads():
                self._reads.seal(self._next_read_round(), self._log.committed)
                if self._peers:
                    self._send_heartbeats()
                self._confirm_reads()
        elif self._forwarded_reads.unsent:
            # The response takes two round trips, and a leader tolerates one of up to an election timeout.
            number = self._forwarded_reads.send(self._tick + 2 * self.config.election_ticks)
            self._send(Message(MessageType.READ_INDEX, self.id, self.leader_id, self.term, sequence=number))

    def _may_serve_reads(self) -> bool:
        """Returns whether the leader has committed an entry of its own term.

        Until then, its commit index may be behind writes that were already acknowledged to clients.
        """
        return self._own_term_committed()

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
                self._answer_reads(batch)

    def _answer_reads(self, batch: ReadBatch) -> None:
        for request in batch.requests:
            if request.origin == NO_MEMBER:
                self._read_states.append(ReadState(batch.index, request.context))
            else:
                kind = MessageType.READ_INDEX_RESPONSE
                self._send(
                    Message(kind, self.id, request.origin, self.term, index=batch.index, sequence=request.number)
                )

    def _handle_heartbeat_response(self, message: Message) -> None:
        super()._handle_heartbeat_response(message)
        self._confirm_reads()

    def _handle_read_index(self, message: Message) -> None:
        """Queues a forwarded read request. If it cannot be accepted, it is dropped and times out at the sender."""
        if self.role is LEADER and self._reads.count < self.config.max_pending_reads:
            self._reads.unsealed.append(ReadRequest(message.sender, message.sequence, b""))
            self._flush_needed = True
            progress = self._progress.get(message.sender)
            if progress is not None:
                progress.eager = True  # The sender holds the read until it has applied the read index.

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
