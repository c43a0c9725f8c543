"""A leader's writes wait for a slower follower if a snapshot would not fit (D25), or if another voter is full (D26)."""

from types import SimpleNamespace
from unittest.mock import MagicMock

import pytest
from raftkv_node.server.space.budget import Space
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


class Leader:
    """The monitor of member 1, which has plenty of space. Member 2 is full, and has every committed entry."""

    def __init__(self, members, voters):
        self.members = {
            number: SimpleNamespace(match=0, volume_full=number == 2, answered_ticks_ago=0) for number in members
        }
        replica, meter, self.store = MagicMock(), MagicMock(readings=[MagicMock()]), MagicMock(db_size_bytes=0)
        self.raft, self.quota = replica.raft, MagicMock()
        self.raft.commit_index, self.raft.config.election_ticks = 0, ELECTION_TICKS
        self.raft.configuration.voters = frozenset(voters)
        self.raft.status.return_value.members = self.members
        replica.log.lacks_space = self.store.backend.reservation.is_waiting = False
        self.store.backend.reservation.volume = None
        self.store.alarms.is_active.return_value = False
        meter.space.return_value = Space(unit_bytes=32 << 20, available_bytes=100 << 30)
        meter.readings[0].volume.unit_bytes.return_value = 32 << 20
        self.monitor = SpaceMonitor(meter, replica, self.store, MagicMock(), self.quota, MagicMock())

    def tick(self, lagging=()):
        """Commits an entry without the `lagging` members. Returns what happens to the next put."""
        self.raft.commit_index += 1
        for number in self.members.keys() - set(lagging):
            self.members[number].match = self.raft.commit_index
        self.monitor.tick(0.0)
        gate = self.monitor.gate
        if gate is not None and not gate.may_propose:
            return "waits"
        return "NOSPACE" if self.quota.volumes_full else "proposed"


@pytest.mark.parametrize(
    ("members", "voters", "lagging", "result"),
    [
        pytest.param([1, 2, 3], [1, 2, 3], [], "proposed", id="nobody lags"),
        pytest.param([1, 2, 3], [1, 2, 3], [3], "waits", id="the only follower with room lags"),
        pytest.param([1, 2, 3, 4], [1, 3, 4], [3], "proposed", id="only a learner is full"),
        pytest.param([1, 2, 3, 4, 5], [1, 2, 3, 4, 5], [5], "proposed", id="three of five have room and keep up"),
        pytest.param([1, 2, 3, 4, 5], [1, 2, 3, 4, 5], [4, 5], "waits", id="two of five have room and keep up"),
    ],
)
def test_d26_writes_wait_only_if_their_commits_depend_on_a_full_voter(members, voters, lagging, result):
    leader = Leader(members, voters)
    assert [leader.tick(lagging) for _ in range(3)] == ["proposed", result, result]
    assert leader.tick() == "proposed"


def test_d26_a_long_wait_raises_the_alarm_until_the_voter_has_the_entries_from_before_the_wait():
    leader = Leader([1, 2, 3], [1, 2, 3])
    results = [leader.tick(lagging=[3]) for _ in range(2 * ELECTION_TICKS + 3)]
    assert results == ["proposed", *["waits"] * 2 * ELECTION_TICKS, "NOSPACE", "NOSPACE"]
    leader.members[3].match = 2
    assert leader.tick(lagging=[3]) == "proposed"


def test_d26_deletions_do_not_wait_for_a_lagging_voter_during_the_alarm_of_a_former_leader():
    leader = Leader([1, 2, 3], [1, 2, 3])
    leader.store.alarms.is_active.return_value = True
    assert "waits" not in [leader.tick(lagging=[3]) for _ in range(3 * ELECTION_TICKS)]
