"""Calls that arrive while a member starts wait, because etcd's client does not retry a rejected write."""

from __future__ import annotations

from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from raftkv_node.api.errors import STOPPED
from raftkv_node.api.methods import Method
from raftkv_node.config import parse_arguments
from raftkv_node.pb import rpc_pb2, rpc_pb2_grpc
from raftkv_node.releases import FEATURE_LEVEL
from raftkv_node.server.metrics.counters import Metrics
from raftkv_node.server.node import unary_calls
from raftkv_node.server.node.node import INITIAL_CHECK_PENDING, Node
from raftkv_node.store.errors import EtcdError

from tests.support.server.force_new_cluster import put
from tests.support.server.processes import channel, cluster, free_ports

fake_member = pytest.mark.interpreted("uses a fake member")


class Starting:
    """A node whose initial corruption check is running."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.now = 0.0
        monkeypatch.setattr(unary_calls, "monotonic", lambda: self.now)
        self.rejected: list[tuple[int, EtcdError]] = []
        self.served: list[tuple[list[int], float]] = []
        self.node: Any = object.__new__(Node)
        store = SimpleNamespace(accounts=SimpleNamespace(enabled=False), follows=False)
        vars(self.node).update(
            config=parse_arguments(["--memory-limit=256Mi"], {}),
            member=SimpleNamespace(
                is_learner=False,
                opened=True,
                awaits_auth=False,
                removed_from_cluster=False,
                feature_level=FEATURE_LEVEL,
                store=store,
            ),
            metrics=Metrics(),
            stopping=False,
            corruption=SimpleNamespace(may_serve=False),
            answers=SimpleNamespace(errors=self.rejected.extend),
            kv=SimpleNamespace(handle=lambda _method, call_ids, _messages, now: self.served.append((call_ids, now))),
        )
        self.calls = unary_calls.UnaryDispatcher(self.node)

    def put(self, call_id: int, size_bytes: int = 10) -> None:
        self.calls.dispatch(Method.PUT, [call_id], [bytes(size_bytes)], None, self.now)

    def tick(self, now: float) -> None:
        self.now = now
        self.calls.tick()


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


@fake_member
def test_the_wait_is_bounded_and_does_not_use_up_the_request_timeout(monkeypatch: pytest.MonkeyPatch) -> None:
    starting = Starting(monkeypatch)
    starting.put(1)
    starting.tick(20.0)
    starting.put(2)
    assert not starting.rejected
    starting.tick(37.0)
    starting.node.corruption.may_serve = True
    starting.tick(40.0)
    assert (starting.rejected, starting.served) == ([(1, INITIAL_CHECK_PENDING)], [([2], 40.0)])


@fake_member
def test_waiting_calls_are_limited_in_bytes_and_fail_at_a_shutdown(monkeypatch: pytest.MonkeyPatch) -> None:
    starting = Starting(monkeypatch)
    for call_id in (1, 2):
        starting.put(call_id, 5 << 20)
    starting.tick(1.0)
    starting.node.stopping = True
    starting.tick(2.0)
    assert starting.rejected == [(2, INITIAL_CHECK_PENDING), (1, STOPPED)]


@fake_member
def test_a_joining_node_serves_the_calls_that_were_not_cancelled(monkeypatch: pytest.MonkeyPatch) -> None:
    starting = Starting(monkeypatch)
    member, starting.node.member = starting.node.member, None
    starting.put(1)
    starting.put(2)
    starting.calls.cancel(None, {1})
    starting.node.member, starting.node.corruption.may_serve = member, True
    starting.tick(1.0)
    assert (starting.rejected, starting.served) == ([], [([2], 1.0)])
