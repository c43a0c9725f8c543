"""D32 for a voter that the quorum needs, and whose uncommitted entries are in an old segment that is deleted."""

from __future__ import annotations

from unittest.mock import patch

import pytest
from raftkv_node.adr import held_files
from raftkv_node.server.integrity.deletions.deleted_files import SEGMENT_CLOSED

from tests.faults.simulation.combined.stage import Stage

pytestmark = pytest.mark.slow


def delete_uncommitted_entries(stage: Stage) -> None:
    """Leaves the former leader and one follower running and connected."""
    node, (follower, dead) = stage.leader, stage.followers
    stage.gone.add(dead.id)
    stage.crash(dead)
    stage.groups = [{node.id}, {follower.id}]
    assert not stage.write(node).responses
    for _ in range(held_files.MIN_HELD_SEGMENTS):  # Each start adds a segment.
        stage.crash(node, 10)
        stage.wait(0.5)
    assert node.raft.last_index > node.raft.commit_index
    stage.deletions.delete(node, ["**/*.seg"])
    stage.wait(2)
    stage.groups = []
    stage.wait(20)  # The restarted member waits for the dead member first (M5).


def test_d32_a_voter_saves_an_old_segment_with_uncommitted_entries_and_completes_the_quorum() -> None:
    def script(stage: Stage) -> None:
        delete_uncommitted_entries(stage)
        assert not stage.deletions.pending
        assert stage.write(stage.followers[0]).response

    Stage(script, default_waits=True).run()


def test_d32_a_voter_that_lacked_the_descriptors_to_save_a_segment_does_not_vote() -> None:
    def script(stage: Stage) -> None:
        with patch.object(held_files, "max_held_segments", return_value=held_files.MIN_HELD_SEGMENTS):
            delete_uncommitted_entries(stage)
        assert SEGMENT_CLOSED in stage.leader.node.integrity.deleted_files.describe()
        assert len(stage.checks.leaders) == 1

    Stage(script, default_waits=True).run()
