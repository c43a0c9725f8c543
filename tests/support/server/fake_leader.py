"""A leader with simulated followers, for tests of configuration changes."""

from __future__ import annotations

from raftkv_node.pb import admin_pb2
from raftkv_node.raft.configuration import Configuration, ConfigurationChange
from raftkv_node.raft.core import InitialState
from raftkv_node.raft.messages import Message, MessageType
from raftkv_node.raft.raft import Raft
from raftkv_node.raft.types import Config as RaftConfig
from raftkv_node.server.membership.configuration_changes import (
    ConfigurationChanges,
)
from raftkv_node.server.membership.members import encode_attributes, encode_settings
from raftkv_node.server.membership.roles import Cause
from raftkv_node.store.errors import EtcdError

TICK_SECONDS = 0.1
ELECTION_TICKS = 10

VOTERS = frozenset({1, 2, 3})


class Leader:
    """Member 1 as the leader of a cluster. The test controls which of the other members respond."""

    def __init__(self, learners: frozenset[int] = frozenset(), voters: frozenset[int] = VOTERS) -> None:
        wanted = admin_pb2.Settings(
            replicas=len(voters), max_voters=len(voters), promote_after_milliseconds=3000, opened=True
        )
        members = {one: encode_attributes(admin_pb2.Identity(member_id=one, number=one)) for one in voters | learners}
        configuration = Configuration(
            voters=voters, learners=learners, members=members, settings=encode_settings(wanted)
        )
        config = RaftConfig(1, lambda low, high: low, election_ticks=ELECTION_TICKS, pre_vote=False)
        self.raft = Raft(config, InitialState(base_configuration=configuration))
        self.changes = ConfigurationChanges(self.raft, TICK_SECONDS, 5.0)
        self.silent: set[int] = set()
        self.now = 0.0
        self.refusals: list[EtcdError] = []

    def deliver(self) -> None:
        """Delivers all outgoing messages. Members that are not in `silent` respond immediately."""
        while self.raft.has_ready():
            ready = self.raft.ready()
            self.raft.persisted(ready.number)
            for message in (*ready.messages, *ready.messages_after_persist):
                answer = self.answer(message)
                if answer is not None and message.to not in self.silent:
                    self.raft.step(answer)
        self.changes.settle(self.now)

    @staticmethod
    def answer(message: Message) -> Message | None:
        if message.type == MessageType.VOTE:
            return Message(MessageType.VOTE_RESPONSE, message.to, message.sender, message.term)
        if message.type == MessageType.APPEND:
            index = message.index + len(message.entries.items)
            return Message(MessageType.APPEND_RESPONSE, message.to, message.sender, message.term, index=index)
        if message.type == MessageType.HEARTBEAT:
            kind, sequence = MessageType.HEARTBEAT_RESPONSE, message.sequence
            return Message(kind, message.to, message.sender, message.term, sequence=sequence)
        return None

    def lead(self) -> None:
        self.raft.campaign()
        self.deliver()
        assert self.raft.is_leader

    def tick(self, ticks: int = 1, seconds: float = TICK_SECONDS) -> list[Cause]:
        """Advances by `ticks` heartbeat intervals, and returns the causes of the changes proposed during them."""
        causes = []
        for _ in range(ticks):
            self.now += seconds
            self.raft.tick()
            self.deliver()
            change = self.changes.adjust_roles(self.now, self.done)
            self.deliver()
            if change is not None:
                causes.append(change.cause)
        return causes

    def done(self, error: EtcdError | None, _index: int) -> None:
        if error is not None:
            self.refusals.append(error)

    def propose(self, change: ConfigurationChange) -> bool:
        return self.changes.propose(change, self.raft.configuration_index, self.now, self.done)
