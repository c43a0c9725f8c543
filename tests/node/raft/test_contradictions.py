"""A message that only a peer on an outdated disk can send stops no member of a healthy quorum (M5)."""

from __future__ import annotations

import pytest
from raftkv_node.raft.invariants import InvariantViolation
from raftkv_node.raft.messages import Message, MessageType

from tests.support.raft.script import World


def led_by_first(voters: str) -> World:
    world = World()
    for command in (f"cluster {voters}", "campaign 1", "run silent"):
        world.execute(command)
    return world


@pytest.mark.parametrize("receiver", [1, 2], ids=["leader", "follower"])
@pytest.mark.parametrize("kind", [MessageType.APPEND, MessageType.HEARTBEAT, MessageType.SNAPSHOT])
def test_m5_a_second_leader_of_the_term_is_ignored(receiver: int, kind: MessageType) -> None:
    raft = led_by_first("1 2 3").nodes[receiver].raft
    for _ in range(2):
        raft.step(Message(kind, 3, receiver, 1, index=1, log_term=1, commit=9, match=9))
    assert (raft.leader_id, raft.commit_index, raft.has_ready()) == (1, 1, False)
    assert raft.contradictions == [(3, "term 1 has the leaders 1 and 3")]


def test_m5_a_peer_that_acknowledges_entries_beyond_the_log_commits_nothing_in_that_term() -> None:
    world = led_by_first("1 2 3")
    raft = world.nodes[1].raft
    raft.step(Message(MessageType.APPEND_RESPONSE, 3, 1, 1, index=2))
    assert [sender for sender, _ in raft.contradictions] == [3]
    for command in ("isolate 2", "propose 1 x", "run silent"):
        world.execute(command)
    assert (raft.last_index, raft.commit_index) == (2, 1)


@pytest.mark.parametrize("is_compacted", [False, True])
def test_m5_a_leader_that_lacks_a_committed_entry_is_ignored(is_compacted: bool) -> None:
    world = led_by_first("1 2 3")
    for command in ("propose 1 x", "propose 1 y", "run silent"):
        world.execute(command)
    raft = world.nodes[1].raft
    if is_compacted:
        assert raft.compact(3) == 3
    heartbeat = Message(MessageType.HEARTBEAT, 3, 1, 5)
    for message in (heartbeat, Message(MessageType.APPEND, 3, 1, 5, index=2, log_term=5), heartbeat):
        raft.step(message)
    assert raft.leader_id == 0
    assert raft.contradictions == [(3, "the leader 3 of term 5 lacks committed entries")]


@pytest.mark.parametrize("kind", [MessageType.HEARTBEAT, MessageType.APPEND_RESPONSE])
def test_m5_a_contradicted_only_voter_stops_because_it_may_be_the_outdated_member(kind: MessageType) -> None:
    raft = led_by_first("1").nodes[1].raft
    with pytest.raises(InvariantViolation):
        raft.step(Message(kind, 2, 1, 1, index=9))
