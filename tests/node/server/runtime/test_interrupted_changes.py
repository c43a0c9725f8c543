"""The traceback shows whether an exception has interrupted a change. That must also hold for compiled modules."""

from __future__ import annotations

import pytest
from raftkv_node.raft.errors import NotLeaderError
from raftkv_node.server.leases.lessor import Lessor
from raftkv_node.server.runtime.faults import is_fatal
from raftkv_node.server.runtime.interrupted_changes import LESSOR_CHANGES, LESSOR_MODULE

from tests.support.server.fake_leader import Leader


def test_an_unexpected_exception_of_the_raft_core_is_fatal_but_a_rejected_proposal_is_not() -> None:
    leader = Leader()
    with pytest.raises(NotLeaderError) as rejected:
        leader.raft.propose(b"entry")
    leader.lead()
    with pytest.raises(ValueError, match="empty entry") as unexpected:
        leader.raft.propose(b"")
    assert is_fatal(unexpected.value)
    assert not is_fatal(rejected.value)


def test_the_listed_methods_of_the_lessor_exist() -> None:
    assert Lessor.__module__ == LESSOR_MODULE
    assert set(dir(Lessor)) >= LESSOR_CHANGES
