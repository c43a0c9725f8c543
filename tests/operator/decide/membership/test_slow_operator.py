"""J6: a replacement continues after the operator's calls have failed, unless the cluster had no leader meanwhile."""

from __future__ import annotations

from datetime import timedelta

import pytest
from raftkv_operator.observe.interfaces import MemberError

from tests.support.operator.fakes import FakeMembers
from tests.support.operator.world import settled

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("term_changes", [False, True])
def test_a_running_replacement_continues_only_if_the_term_is_unchanged(monkeypatch, term_changes):
    async def time_out(*_):
        raise MemberError("DEADLINE_EXCEEDED", "deadline exceeded")

    world = settled(3, local_disks=True)
    (raft,) = world.clusters.values()
    follower = next(identity.name for member, (identity, _) in raft.members.items() if member != raft.leader)
    world.remove_host(world.host_of(follower))
    loop = world.operator()
    while not world.host_of("demo-4"):
        world.now += timedelta(seconds=20)
        world.step(loop)
    with monkeypatch.context() as patch:
        patch.setattr(FakeMembers, "configuration", time_out)
        for _ in range(45):
            world.step(loop)
    raft.term += term_changes
    world.settle(loop)
    world.check_settled()
    assert max(member["number"] for member in world.status["members"]) == (5 if term_changes else 4)
