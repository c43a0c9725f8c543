"""Calls that arrive while a member starts wait, because etcd's client does not retry a rejected write."""

from __future__ import annotations

import shutil
import signal
from pathlib import Path

import pytest
from raftkv_node import _engine
from raftkv_node.api.errors import STOPPED
from raftkv_node.api.methods import Method
from raftkv_node.pb import rpc_pb2, rpc_pb2_grpc
from raftkv_node.server.runtime.conditions import INITIAL_CHECK_PENDING, WRITE_NOT_ACCEPTED, Condition, Conditions
from raftkv_node.server.runtime.faults import INTERNAL_FAULT
from raftkv_node.store.backend.install import BACKEND
from raftkv_node.store.errors import TOO_MANY_REQUESTS

from tests.support.server.force_new_cluster import put
from tests.support.server.processes import channel, cluster, free_ports
from tests.support.server.stepped_node import SteppedNode

fake_engine = pytest.mark.interpreted("a fake engine")


@pytest.fixture
def starting(stepped: SteppedNode, monkeypatch: pytest.MonkeyPatch) -> SteppedNode:
    """A node whose initial corruption check is running."""
    monkeypatch.setattr(stepped.node.services.corruption, "tick", lambda _now: None)
    stepped.node.conditions.report_if(Condition.INITIAL_CHECK, True)
    return stepped


@pytest.mark.slow
def test_a_put_and_a_stream_during_the_initial_corruption_check_succeed(tmp_path: Path) -> None:
    with cluster(tmp_path, 1, "disk") as running:
        (restarted,) = running.members
        # The check waits for a connection to this learner, which never starts.
        learner = rpc_pb2.MemberAddRequest(peerURLs=[f"http://127.0.0.1:{free_ports(1)[0]}"], isLearner=True)
        with channel(restarted.endpoint) as connection:
            rpc_pb2_grpc.ClusterStub(connection).MemberAdd(learner, 60)
        put(restarted, b"key", b"value")
        restarted.stop()
        restarted.arguments.append("--initial-corrupt-check")
        restarted.start()
        with channel(restarted.endpoint) as connection:
            kv = rpc_pb2_grpc.KVStub(connection)
            stream = kv.RangeStream(rpc_pb2.RangeRequest(key=b"key"), 60, wait_for_ready=True)
            response = kv.Put(rpc_pb2.PutRequest(key=b"k"), 60, wait_for_ready=True)
            assert [pair.value for chunk in stream for pair in chunk.range_response.kvs] == [b"value"]
        assert response.header.revision == 3


@fake_engine
def test_the_wait_for_startup_is_bounded_and_does_not_count_toward_the_request_timeout(starting: SteppedNode) -> None:
    starting.call(Method.PUT, 1)
    starting.event(_engine.EV_STREAM_OPEN, 2, Method.WATCH, None)
    starting.tick(20.0)
    starting.call(Method.PUT, 3)
    assert not starting.errors
    starting.tick(37.0)
    starting.node.conditions.report_if(Condition.INITIAL_CHECK, False)
    starting.tick(40.0)
    assert starting.errors == dict.fromkeys((1, 2), INITIAL_CHECK_PENDING.message)
    assert [(calls.call_ids, calls.received_at) for calls in starting.served] == [([3], 40.0)]


@fake_engine
def test_waiting_calls_and_streams_are_limited_in_bytes_and_fail_at_a_shutdown(starting: SteppedNode) -> None:
    for call_id in (1, 2):
        starting.call(Method.PUT, call_id, bytes(5 << 20))
        starting.event(_engine.EV_STREAM_OPEN, 10 + call_id, Method.WATCH, None)
        starting.event(_engine.EV_STREAM_MESSAGE, 10 + call_id, bytes(5 << 20))
    starting.tick(1.0)
    assert starting.errors == {2: INITIAL_CHECK_PENDING.message, 12: TOO_MANY_REQUESTS.message}
    starting.node.conditions.report_if(Condition.STOPPING, True)
    starting.tick(2.0)
    assert (starting.errors[1], starting.errors[11]) == (WRITE_NOT_ACCEPTED.message, STOPPED.message)


@fake_engine
def test_an_exception_while_opening_a_stream_queued_during_startup_fails_only_that_stream(
    starting: SteppedNode,
) -> None:
    starting.event(_engine.EV_STREAM_OPEN, 1, Method.WATCH, None)
    starting.event(_engine.EV_STREAM_OPEN, 2, Method.LEASE_KEEP_ALIVE, None)
    starting.node.frontend.watches.open = lambda *_: 1 / 0
    starting.node.conditions.report_if(Condition.INITIAL_CHECK, False)
    starting.tick(1.0)
    assert (starting.errors, starting.node.frontend.keep_alives.count) == ({1: INTERNAL_FAULT.message}, 1)


@fake_engine
def test_a_joining_member_serves_the_queued_calls_that_were_not_cancelled(stepped: SteppedNode) -> None:
    stepped.node.member, stepped.node.conditions = None, Conditions(Condition.NO_IDENTITY)
    stepped.call(Method.PUT, 1)
    stepped.call(Method.PUT, 2)
    stepped.event(_engine.EV_CANCELLED, 1)
    stepped.node.member, stepped.node.conditions = stepped.member, stepped.member.conditions
    stepped.tick(1.0)
    assert stepped.served_ids == [2] and 2 not in stepped.errors


@pytest.mark.slow
def test_a_restarted_member_without_a_leader_applies_its_log_before_a_serializable_read(tmp_path: Path) -> None:
    with cluster(tmp_path, 2, "disk") as running:
        member, old_backend = running.leader(), tmp_path / "old"
        member.signal(signal.SIGSTOP)
        shutil.copytree(member.data_dir / BACKEND, old_backend)
        member.signal(signal.SIGCONT)
        running.wait_healthy()
        puts = rpc_pb2.TxnRequest(success=[{"request_put": {"key": b"k%d" % n}} for n in range(128)])
        with channel(member.endpoint) as connection:
            kv = rpc_pb2_grpc.KVStub(connection)
            revisions = [kv.Txn(puts, 60).header.revision for _ in range(500)]
        running.kill_all()
        shutil.copytree(old_backend, member.data_dir / BACKEND, dirs_exist_ok=True)
        member.start()
        with channel(member.endpoint) as connection:
            request = rpc_pb2.RangeRequest(key=b"k0", serializable=True)
            read = rpc_pb2_grpc.KVStub(connection).Range(request, 60, wait_for_ready=True)
        assert read.header.revision >= revisions[-2]  # The log records a commit index with the next entry.


@pytest.mark.slow
@pytest.mark.interpreted
@pytest.mark.parametrize("stall", [Condition.STORAGE_BLOCKED, Condition.APPLY_BLOCKED])
def test_a_replay_holds_reads_while_the_backend_is_busy_but_not_once_it_is_stalled(
    stepped: SteppedNode, stall: Condition
) -> None:
    member = stepped.member
    member._replay_index = member.store.applied_index + 1
    member.store.buffer_limit_bytes = 0
    member._check_replay()
    assert member.store.backpressure and Condition.REPLAYING in member.conditions
    member.conditions.report_if(stall, True)
    member._check_replay()
    assert Condition.REPLAYING not in member.conditions
