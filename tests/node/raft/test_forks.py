"""A member that lacks a committed configuration does not lead, and recognizes proof that its log has forked (M5)."""

from __future__ import annotations

import pytest
from raftkv_node.raft.messages import Message, MessageType
from raftkv_node.raft.raft import Raft

from tests.support.raft.script import World

MISSING_INDEX = 9
REPORTER = 4


def lacking_member(member: int) -> Raft:
    """Returns a member of a cluster in which member 1 has committed entries 1 and 2 in term 1."""
    world = World()
    for command in ("cluster 1 2 3", "campaign 1", "run silent", "propose 1 x", "run silent"):
        world.execute(command)
    raft = world.nodes[member].raft
    raft.configuration_missing(MISSING_INDEX, REPORTER)
    return raft


def test_m5_a_member_neither_leads_nor_campaigns_until_it_has_the_configuration() -> None:
    raft = lacking_member(1)
    raft.campaign()
    assert (raft.is_leader, raft.ready().messages) == (False, ())
    raft.configuration_received()
    raft.campaign()
    assert {message.type for message in raft.ready().messages} == {MessageType.PRE_VOTE}


@pytest.mark.parametrize("member", [1, 2], ids=["former leader", "follower"])
@pytest.mark.parametrize(("term", "has_forked"), [(1, True), (2, False)])
def test_m5_the_heartbeat_of_a_second_leader_proves_a_fork(member: int, term: int, has_forked: bool) -> None:
    """No append follows if that leader ignores this member, as it does after this member's own heartbeat."""
    raft = lacking_member(member)
    raft.step(Message(MessageType.HEARTBEAT, REPORTER, member, term, index=MISSING_INDEX))
    assert raft.has_forked == has_forked


@pytest.mark.parametrize("kind", [MessageType.PRE_VOTE, MessageType.VOTE])
def test_m5_a_vote_request_that_the_report_has_overtaken_proves_no_fork(kind: MessageType) -> None:
    """The reporter was a deposed leader with many uncommitted entries when it sent the request, and then caught up."""
    world = World()
    for command in ("cluster 1 2 3", "campaign 1", "run silent", "transfer 1 2", "run silent"):
        world.execute(command)
    raft = world.nodes[3].raft
    assert raft.term_at(raft.commit_index) == 2
    request = Message(kind, 1, 3, 2, index=MISSING_INDEX, log_term=1)
    raft.configuration_missing(MISSING_INDEX, 1)
    raft.step(request)
    assert not raft.has_forked
    for _ in range(raft.config.election_ticks):
        raft.tick()
    raft.step(request)
    assert raft.has_forked
