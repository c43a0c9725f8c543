"""Hash checks that detect diverged members: periodically, after compactions, and at startup."""

from __future__ import annotations

import time
from pathlib import Path
from unittest.mock import Mock

import pytest
from raftkv_node.api.errors import DATA_DISPUTED
from raftkv_node.pb import health_pb2, health_pb2_grpc, rpc_pb2, rpc_pb2_grpc
from raftkv_node.releases import FEATURE_LEVEL
from raftkv_node.server.runtime.conditions import Conditions
from raftkv_node.server.services.corruption import Comparison, CorruptionChecks, Hash, compare
from raftkv_node.store.errors import TOO_MANY_REQUESTS

from tests.support.polling import wait_until
from tests.support.server.processes import Cluster, NodeProcess, channel, cluster
from tests.support.store.divergence import open_without_checksums

CORRUPT = rpc_pb2.CORRUPT


@pytest.mark.parametrize(
    ("hashes", "members", "compared", "wrong"),
    [
        ({}, 3, 0, set()),
        ({1: (7, 5)}, 3, 1, set()),
        ({1: (7, 5), 2: (7, 5), 3: (7, 5)}, 3, 3, set()),
        ({1: (7, 5), 2: (8, 5), 3: (7, 5)}, 3, 3, {2}),
        ({1: (9, 5), 2: (8, 5), 3: (8, 5)}, 3, 3, {1}),
        ({1: (7, 5), 2: (8, 5)}, 3, 2, {0}),
        ({1: (7, 5), 2: (8, 5), 3: (9, 5)}, 3, 3, {0}),
        ({1: (7, 5), 2: (7, 5), 3: (8, 4)}, 3, 2, set()),
        ({1: (7, 5), 2: (8, 5), 3: (7, 5), 4: (7, 5), 5: (9, 5)}, 5, 5, {2, 5}),
        ({1: (7, 5), 2: (8, 5), 3: (7, 5)}, 5, 3, {0}),
    ],
)
def test_identifying_a_corrupt_member_requires_a_majority_of_equal_hashes(
    hashes: dict[int, tuple[int, int]], members: int, compared: int, wrong: set[int]
) -> None:
    found = compare({one: Hash(*hashed) for one, hashed in hashes.items()}, members)
    assert found == Comparison(compared, frozenset(wrong))


def put(at: NodeProcess, key: bytes, value: bytes) -> None:
    with channel(at.endpoint) as connection:
        rpc_pb2_grpc.KVStub(connection).Put(rpc_pb2.PutRequest(key=key, value=value), timeout=30, wait_for_ready=True)


def member_id(at: NodeProcess) -> int:
    with channel(at.endpoint) as connection:
        return int(
            rpc_pb2_grpc.MaintenanceStub(connection).Status(rpc_pb2.StatusRequest(), timeout=30).header.member_id
        )


def alarms(at: NodeProcess) -> list[tuple[int, int]]:
    with channel(at.endpoint) as connection:
        answer = rpc_pb2_grpc.MaintenanceStub(connection).Alarm(rpc_pb2.AlarmRequest(), timeout=30)
    return [(one.memberID, one.alarm) for one in answer.alarms]


def serves_clients(at: NodeProcess) -> bool:
    """Returns whether the member has passed its check at startup."""
    with channel(at.endpoint) as connection:
        response = health_pb2_grpc.HealthStub(connection).Check(health_pb2.HealthCheckRequest(), timeout=30)
    return bool(response.status == health_pb2.HealthCheckResponse.SERVING)


def corrupt_value(member: NodeProcess, old: bytes, new: bytes) -> None:
    """Simulates silent disk corruption by changing a stored value."""
    with open_without_checksums(member.data_dir / "backend") as env, env.begin(write=True) as txn:
        revisions = env.open_db(b"revisions", txn=txn)
        found = [(bytes(rid), bytes(data)) for rid, data in txn.cursor(revisions) if old in bytes(data)]
        assert len(found) == 1
        for rid, data in found:
            txn.put(rid, data.replace(old, new), db=revisions)


def with_wrong_value(under_test: Cluster) -> NodeProcess:
    """Stops a follower, changes a value in its backend, and returns the follower."""
    leader = under_test.leader()
    put(leader, b"k", b"right")
    bad = next(one for one in under_test.members if one is not leader)
    wait_until("applied", lambda: bad.metric("etcd_debugging_mvcc_current_revision") == 2)
    # An earlier restart would delay the feature level that alarms require by a day.
    wait_until("the feature level of a new cluster", lambda: bad.metric("raftkv_feature_level") == FEATURE_LEVEL)
    bad.stop()
    corrupt_value(bad, b"right", b"wrong")
    return bad


@pytest.mark.slow
def test_the_leader_finds_the_member_whose_data_differ(tmp_path: Path) -> None:
    with cluster(tmp_path, 3, "adr", ("--corrupt-check-time", "300ms")) as three:
        wait_until("check", lambda: three.leader().metric("raftkv_corruption_checks_total") >= 2)
        assert alarms(three.members[0]) == []
        bad = with_wrong_value(three)
        bad.start()
        wait_until("healthy process", lambda: bad.get("/livez")[0] == 200)
        number = member_id(bad)
        for one in three.members:
            wait_until("alarm", lambda one=one: alarms(one) == [(number, CORRUPT)])  # type: ignore[misc]
            with channel(one.endpoint) as connection:
                status = rpc_pb2_grpc.MaintenanceStub(connection).Status(rpc_pb2.StatusRequest(), timeout=30)
            # The comparison of digests can find the same difference at any moment, and then opens a dispute (D22).
            others = [error for error in status.errors if error != DATA_DISPUTED]
            assert others == [f"memberID:{number} alarm:CORRUPT "]
            assert one.get("/health") == (503, '{"health":"false","reason":"ALARM CORRUPT"}')
            assert f'raftkv_alarm{{Alarm="CORRUPT",Member="{number:x}"}} 1.0' in one.get("/metrics")[1]
        assert "members hold different data" in three.leader().log_text()


@pytest.mark.slow
def test_hashes_are_compared_after_a_compaction(tmp_path: Path) -> None:
    flags = ("--experimental-compact-hash-check-enabled", "--experimental-compact-hash-check-time", "100ms")
    with cluster(tmp_path, 3, "adr", flags) as three:
        bad = with_wrong_value(three)
        bad.start()
        wait_until("healthy", bad.healthy)
        number, leader = member_id(bad), three.leader()
        time.sleep(0.5)
        assert leader.metric("raftkv_corruption_checks_total") == 0
        with channel(leader.endpoint) as connection:
            rpc_pb2_grpc.KVStub(connection).Compact(rpc_pb2.CompactionRequest(revision=2), timeout=30)
        wait_until("alarm", lambda: alarms(leader) == [(number, CORRUPT)])


@pytest.mark.slow
def test_the_initial_corruption_check_stops_a_member_with_different_data(tmp_path: Path) -> None:
    with cluster(tmp_path, 3, "adr", ("--experimental-initial-corrupt-check=true",)) as three:
        wait_until("the initial checks", lambda: all(map(serves_clients, three.members)))
        bad = with_wrong_value(three)
        bad.start()
        assert bad.wait() == 67
        assert "this member's data differs from the majority's at revision 2" in bad.log_text()
        corrupt_value(bad, b"wrong", b"right")
        bad.start()
        wait_until("healthy", bad.healthy)
        wait_until("the initial check", lambda: serves_clients(bad))
        assert alarms(bad) == []


def test_a_hash_request_is_rejected_if_no_thread_can_be_started() -> None:
    store, call = Mock(revision=1), Mock()
    workers = Mock(run_dedicated=Mock(side_effect=RuntimeError("can't start new thread")))
    checks = CorruptionChecks(Mock(request_timeout_seconds=1.0), Mock(store=store), workers, Mock())
    checks.handle_hash_request(call, b"", 0.0)
    call.error.assert_called_once_with(TOO_MANY_REQUESTS)
    store.start_hash.return_value.close.assert_called_once()


def test_the_corruption_check_at_startup_is_not_skipped_if_no_thread_can_be_started() -> None:
    workers = Mock(run_dedicated=Mock(side_effect=RuntimeError("can't start new thread")))
    checks = CorruptionChecks(Mock(checks_at_start=True), Mock(conditions=Conditions()), workers, Mock())
    with pytest.raises(RuntimeError, match="can't start"):
        checks._hash(1, Mock(), is_own_check=True)
