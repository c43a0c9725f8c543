"""A leader with little space waits for a slower follower, because a snapshot for it would not fit (D25)."""

from types import SimpleNamespace
from unittest.mock import MagicMock

import pytest
from raftkv_node.server.space.monitor import SpaceMonitor

ELECTION_TICKS = 10
DATABASE_BYTES = 1000


def leader_of(follower):
    """Returns a leader's monitor whose log starts at entry 100, and has space only for the entries from 200 on."""
    replica = MagicMock()
    replica.log.first_index, replica.log.tail_index.return_value = 100, 200
    replica.raft.config.election_ticks = ELECTION_TICKS
    replica.raft.status.return_value.members = {2: follower}
    store = MagicMock(db_size_bytes=DATABASE_BYTES)
    monitor = SpaceMonitor(MagicMock(), replica, store, MagicMock(), MagicMock(), MagicMock())
    monitor.gate = MagicMock()
    return monitor


@pytest.mark.parametrize(
    ("match", "stalled", "spare_bytes", "waits"),
    [
        (99, False, 0, True),
        (198, False, DATABASE_BYTES, True),
        pytest.param(98, False, 0, False, id="already requires a snapshot"),
        pytest.param(199, False, 0, False, id="needs only retained entries"),
        pytest.param(150, True, 0, False, id="stalled"),
        pytest.param(150, False, DATABASE_BYTES + 1, False, id="a snapshot fits"),
    ],
)
def test_d25_writes_wait_for_a_follower_only_to_avoid_a_snapshot_that_does_not_fit(match, stalled, spare_bytes, waits):
    monitor = leader_of(SimpleNamespace(match=match, storage_stalled=stalled))
    assert monitor._awaits_follower(MagicMock(eventual_spare_bytes=spare_bytes)) is waits


def test_d25_writes_stop_waiting_for_a_follower_that_makes_no_progress_for_an_election_timeout():
    follower, budget = SimpleNamespace(match=150, storage_stalled=False), MagicMock(eventual_spare_bytes=0)
    monitor = leader_of(follower)
    assert all(monitor._awaits_follower(budget) for _ in range(ELECTION_TICKS + 1))
    assert not monitor._awaits_follower(budget)
    follower.match += 1
    assert monitor._awaits_follower(budget)
