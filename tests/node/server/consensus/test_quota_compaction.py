"""`--auto-compaction-when-full`: when a member compacts to stay within its quota, and how much history it keeps."""

from __future__ import annotations

import io

import grpc
import pytest
from raftkv_node.pb import rpc_pb2
from raftkv_node.server.consensus.quota import Quota
from raftkv_node.server.consensus.quota_compaction import QuotaCompaction
from raftkv_node.server.metrics.counters import Metrics
from raftkv_node.server.runtime.log import Logger
from raftkv_node.store.apply.alarms import FENCE

from tests.support.polling import wait_until
from tests.support.server.full_database import COMPACTIONS, FLAG, overwrite
from tests.support.server.processes import cluster
from tests.support.server.users import Client
from tests.support.store.driver import Driver, fast_folder

QUOTA_BYTES = 4 << 20
COMPACTED_LINE = "compacted history to stay within the quota"
LIVE_KEYS_LINE = "live keys fill the quota"


class Rig:
    """A real store and quota, on which every proposed compaction is applied at once."""

    def __init__(self, folder):
        self.driver = Driver(folder, quota_backend_bytes=QUOTA_BYTES, estimates_history=True)
        self.now = 0.0
        self.written = 0
        self.start()

    def start(self, is_enabled=True):
        self.store, self.lines, self.metrics = self.driver.store, io.StringIO(), Metrics()
        logger = Logger(stream=self.lines)
        self.quota = Quota(self.store, logger)
        self.compaction = QuotaCompaction(is_enabled, self.store, self.quota, self.metrics, logger)

    @property
    def percent(self):
        return 100 * self.store.db_size_in_use_bytes / QUOTA_BYTES

    def fill(self, percent, prefix=b"hot", keys=10, value_bytes=3000):
        """Writes until the database has reached a share of the quota. Without `keys`, every key is new."""
        while self.percent < percent:
            numbers = range(self.written, self.written + max(8000 // value_bytes, 1))
            names = [b"%s/%d" % (prefix, number % keys if keys else number) for number in numbers]
            self.driver.apply(*(rpc_pb2.PutRequest(key=name, value=bytes(value_bytes)) for name in names), want=False)
            self.written += len(names)
            self.driver.commit()

    def tick(self, is_leader=True):
        self.now += 0.1
        self.quota.check()
        return self.compaction.tick(self.now, is_leader, True)

    def run(self, seconds=10, is_leader=True):
        """Returns the revisions of the compactions that the member proposes in that time."""
        revisions = []
        for _ in range(int(10 * seconds)):
            if revision := self.tick(is_leader):
                revisions.append(revision)
                self.driver.compact(revision)
            self.driver.sweep()
            self.driver.commit()
        return revisions


@pytest.fixture
def rig():
    with fast_folder() as folder:
        made = Rig(folder)
        yield made
        made.driver.close()


@pytest.mark.parametrize("value_bytes", [100, 1400, 2100, 20_000])
def test_the_leader_discards_the_oldest_history_shortly_before_the_quota_and_keeps_the_rest(rig, value_bytes):
    rig.fill(88, value_bytes=value_bytes)
    assert rig.run() == []
    rig.fill(90, value_bytes=value_bytes)
    (revision,) = rig.run()
    assert revision < rig.store.revision * 0.4
    assert 55 < rig.percent < 75
    assert (rig.metrics.compactions_when_full, rig.lines.getvalue().count(COMPACTED_LINE)) == (1, 1)
    assert "reached its quota" not in rig.lines.getvalue()


def test_nothing_is_compacted_without_the_setting(rig):
    rig.start(is_enabled=False)
    rig.fill(101)
    assert rig.run() == []
    assert rig.quota.exceeded


def test_a_member_that_restarts_with_the_setting_knows_the_size_of_its_history(rig):
    rig.fill(50)
    rig.driver.compact(rig.store.revision // 2)
    rig.driver.commit()  # The restart interrupts the purge.
    rig.fill(130)
    rig.driver = rig.driver.reopen()
    rig.start()
    assert len(rig.run()) == 1
    assert 65 < rig.percent < 75


def test_a_few_large_values_are_found_among_many_revisions_that_free_nothing(rig):
    rig.fill(50, b"live", keys=0, value_bytes=100)
    rig.fill(80, b"large", keys=1, value_bytes=200_000)
    last_large = rig.store.revision
    rig.fill(101, b"small", value_bytes=100)
    (revision,) = rig.run()
    assert last_large - 2 <= revision < (last_large + rig.store.revision) / 2
    assert rig.percent < 75


def test_history_is_kept_if_live_keys_fill_the_quota_until_keys_are_deleted(rig):
    rig.fill(1)
    rig.fill(101, b"live", keys=0)
    assert rig.run(60) == []
    assert rig.lines.getvalue().count(LIVE_KEYS_LINE) == 1
    rig.driver.delete(b"live/1", b"live/2")
    assert len(rig.run()) == 1
    assert not rig.quota.exceeded


def test_history_is_kept_if_discarding_it_would_leave_the_database_above_its_quota(rig):
    rig.fill(15)
    rig.fill(150, b"live", keys=0)
    assert rig.run() == []


def test_a_little_history_is_discarded_only_once_writes_fail(rig):
    rig.fill(96, b"live", keys=0)
    rig.fill(99)
    assert rig.run() == []
    rig.quota.refused(100_000)
    assert rig.quota.exceeded
    assert len(rig.run()) == 1
    assert not rig.quota.exceeded


@pytest.mark.parametrize(("alarm", "member"), [(rpc_pb2.NOSPACE, 7), (rpc_pb2.CORRUPT, FENCE)])
def test_nothing_is_compacted_while_a_client_has_stopped_writes_with_an_alarm(rig, alarm, member):
    rig.fill(101)
    rig.driver.apply(rpc_pb2.AlarmRequest(action="ACTIVATE", memberID=member, alarm=alarm))
    assert rig.run() == []
    rig.driver.apply(rpc_pb2.AlarmRequest(action="DEACTIVATE", memberID=member, alarm=alarm))
    assert len(rig.run()) == 1


@pytest.mark.parametrize("percent", [50, 95])
def test_d26_a_full_volume_discards_no_history(rig, percent):
    rig.fill(percent)
    rig.quota.volumes_full = True
    assert rig.run() == []


def test_a_replica_cluster_never_compacts_by_itself(rig):
    rig.fill(101)
    rig.store.follows = True
    assert rig.run() == rig.run(is_leader=False) == []


def test_a_raft_follower_compacts_only_if_it_stays_at_its_own_quota(rig):
    rig.fill(99)
    assert rig.run(is_leader=False) == []
    rig.fill(101)
    assert rig.run(1.5, is_leader=False) == []
    assert len(rig.run(1.5, is_leader=False)) == 1


def test_a_lost_proposal_is_repeated_and_counted_once(rig):
    rig.fill(95)
    lost = [revision for _ in range(30) if (revision := rig.tick())]
    assert len(lost) == 2 and rig.metrics.compactions_when_full == 0
    assert rig.run() == lost[:1]
    assert rig.metrics.compactions_when_full == 1


def test_no_more_history_is_discarded_while_a_read_delays_the_purge(rig):
    rig.fill(101)
    release = rig.store.pin(2)
    assert len(rig.run(30)) == 1 and rig.quota.exceeded
    release()
    assert rig.run() == [] and not rig.quota.exceeded


@pytest.mark.slow
@pytest.mark.parametrize("size", [1, 3])
def test_a_burst_of_several_times_the_quota_is_accepted_and_recent_history_stays_readable(tmp_path, size):
    with cluster(tmp_path, size, "adr", (f"--quota-backend-bytes={QUOTA_BYTES}", FLAG)) as made:
        client = Client(made.members[-1])
        revisions = overwrite(client, 3 * QUOTA_BYTES)
        assert client.kv.Range(rpc_pb2.RangeRequest(key=b"hot", revision=revisions[-len(revisions) // 10])).count
        with pytest.raises(grpc.RpcError, match="has been compacted"):
            client.kv.Range(rpc_pb2.RangeRequest(key=b"hot", revision=revisions[0]))

        def is_each_logged():
            return all(one.metric(COMPACTIONS) == one.log_text().count(COMPACTED_LINE) for one in made.members)

        wait_until("a log line for each compaction", is_each_logged)
        assert sum(one.metric(COMPACTIONS) for one in made.members) >= 5


@pytest.mark.slow
def test_the_setting_recovers_a_full_cluster_in_which_only_a_raft_follower_is_at_its_quota(tmp_path):
    with cluster(tmp_path, 3, "adr") as made:
        leader = made.leader()
        client, follower = Client(leader), next(one for one in made.members if one is not leader)
        overwrite(client, 2 * QUOTA_BYTES)

        def restart_follower(flag):
            follower.stop()
            follower.arguments.append(flag)
            follower.start()

        restart_follower(f"--quota-backend-bytes={QUOTA_BYTES}")
        wait_until("the alarm", lambda: "NOSPACE" in leader.get("/health")[1])
        restart_follower(FLAG)
        wait_until("the end of the alarm", leader.healthy)
        wait_until("the count", lambda: follower.metric(COMPACTIONS) == 1)
        client.kv.Put(rpc_pb2.PutRequest(key=b"again"))
