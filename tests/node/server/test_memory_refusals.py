"""The refusals of real members under `--memory-limit`. `test_memory_cgroup.py` checks that they come in time."""

from __future__ import annotations

import time
from contextlib import ExitStack

import grpc
import pytest
from raftkv_node.pb import rpc_pb2, rpc_pb2_grpc
from raftkv_node.server.runtime.conditions import TOO_MANY_CONNECTIONS
from raftkv_node.server.services.large_deletions import DELETION_EXCEEDS_MEMORY

from tests.support.engine.raw_http2 import Raw, message
from tests.support.polling import wait_until
from tests.support.server import memory_loads as loads
from tests.support.server.processes import channel, cluster

pytestmark = pytest.mark.slow

LIMIT = "--memory-limit=80Mi"
KEY_BYTES = 4000
DESCRIBE = "/raftkv.admin.v1.Admin/Describe"
TRIAL_SECONDS = 5


def test_d34_a_full_member_reports_the_cause_and_accepts_only_deletions_that_fit(tmp_path):
    with cluster(tmp_path, 1, "disk", (LIMIT,)) as running, channel(running.members[0].endpoint) as connection:
        (member,), kv = running.members, rpc_pb2_grpc.KVStub(connection)
        keys = loads.fill(kv, key_bytes=KEY_BYTES)
        described = member.describe()
        assert described.memory_full and "NOSPACE: the index fills the members' memory limit" in described.alarms[0]
        assert member.metric("raftkv_memory_no_space") == member.metric("raftkv_backend_no_space") == 1
        assert "the index fills the memory limit" in member.log_text()

        everything = loads.key_range(0, keys)
        in_txn = rpc_pb2.TxnRequest(success=[{"request_delete_range": everything}])
        for call, request in ((kv.DeleteRange, rpc_pb2.DeleteRangeRequest(**everything)), (kv.Txn, in_txn)):
            with pytest.raises(grpc.RpcError) as refusal:
                call(request, timeout=30)
            assert refusal.value.details() == DELETION_EXCEEDS_MEMORY.message
        assert loads.count(kv, 0, keys) == keys

        kv.Compact(rpc_pb2.CompactionRequest(revision=loads.delete(kv, 0, keys, step=500)), timeout=30)
        wait_until("a cleared alarm", member.healthy)
        assert loads.put_keys(kv, 0, KEY_BYTES)


def test_d34_a_member_restarts_to_install_a_snapshot_that_does_not_fit_beside_its_index(tmp_path):
    flags = (LIMIT, "--log-retention-entries=5", "--log-retention-bytes=1Mi")
    with cluster(tmp_path, 3, "disk", flags) as running, channel(running.leader().endpoint) as connection:
        kv, lagging = rpc_pb2_grpc.KVStub(connection), next(one for one in running.members if not one.leads())
        keys = loads.fill(kv, key_bytes=KEY_BYTES, until=lambda keys: keys >= 3000)
        assert lagging.stop() == 0
        keys = loads.fill(kv, keys, KEY_BYTES)
        lagging.start()
        wait_until("the installation", lambda: "finished an interrupted snapshot installation" in lagging.log_text())
        assert lagging.log_text().count("restarting to install a snapshot") == 1
        wait_until("a member that serves reads", lambda: lagging.get("/readyz")[0] == 200)
        with channel(lagging.endpoint) as own:
            assert loads.count(rpc_pb2_grpc.KVStub(own), 0, keys) == keys


def test_d34_a_member_with_more_connections_than_the_others_closes_them_when_the_index_needs_their_memory(tmp_path):
    with cluster(tmp_path, 3, "disk", (LIMIT,)) as running, ExitStack() as stack:
        kv = rpc_pb2_grpc.KVStub(stack.enter_context(channel(running.leader().endpoint)))
        crowded = next(one for one in running.members if not one.leads())
        watch = rpc_pb2_grpc.WatchStub(stack.enter_context(channel(crowded.endpoint))).Watch
        responses = watch(iter([rpc_pb2.WatchRequest(create_request={"key": b"idle"})]), timeout=60)
        assert next(responses).created
        address = ("127.0.0.1", crowded.client_port)
        assert any(loads.connect(stack, address, None, "127.0.0.2") is None for _ in range(2000))

        loads.fill(kv, key_bytes=KEY_BYTES)
        with pytest.raises(grpc.RpcError) as closed:
            next(responses)
        assert closed.value.details() == TOO_MANY_CONNECTIONS.message
        wait_until("closed connections", lambda: crowded.metric("raftkv_connections") < 10)
        assert loads.connect(stack, address, None) is not None
        assert [one for one in running.members if "closing the client connections" in one.log_text()] == [crowded]


def test_a_caller_of_the_admin_api_stays_connected_above_the_connection_limit(tmp_path):
    with cluster(tmp_path, 1, "disk", (LIMIT,)) as running, ExitStack() as stack:
        (member,) = running.members
        address = ("127.0.0.1", member.client_port)
        assert any(loads.connect(stack, address, None, "127.0.0.2") is None for _ in range(2000))
        operator = Raw(member.client_port)
        stack.enter_context(operator.sock)
        for pause_seconds in (0, TRIAL_SECONDS + 0.5):
            time.sleep(pause_seconds)
            assert operator.answer(operator.request(DESCRIBE, message(b"")))[1]["grpc-status"] == "0"
        assert "rejecting new client connections: too little memory" in member.log_text()
