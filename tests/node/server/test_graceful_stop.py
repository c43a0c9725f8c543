"""A member that receives SIGTERM serves its clients until they have moved."""

from __future__ import annotations

import shutil
import signal
import socket
import threading
from concurrent.futures import ThreadPoolExecutor

import grpc
import pytest
from raftkv_node.api.errors import STOPPED
from raftkv_node.pb import rpc_pb2, rpc_pb2_grpc
from raftkv_node.server.runtime.conditions import WRITE_NOT_ACCEPTED
from raftkv_node.store.errors import AUTH_FAILED

from tests.support.polling import wait_until
from tests.support.server.processes import channel, cluster
from tests.support.server.users import enable

pytestmark = pytest.mark.slow
LONG_DRAIN = ("--election-timeout=10000",)


def is_listening(member) -> bool:
    with socket.socket() as probe:
        host, port = member.endpoint.split(":")
        return probe.connect_ex((host, int(port))) == 0


def started_puts(member) -> float:
    samples = member.samples().items()
    return sum(value for name, value in samples if name.startswith("grpc_server_started_total") and '"Put"' in name)


def begin_put(connection: grpc.Channel, may_send: threading.Event) -> grpc.Future:
    """Starts a call whose request is still on its way when the member stops."""

    def request():
        may_send.wait(60)
        yield rpc_pb2.PutRequest(key=b"late").SerializeToString()

    put = connection.stream_unary("/etcdserverpb.KV/Put").future(request(), timeout=60)
    rpc_pb2_grpc.KVStub(connection).Range(rpc_pb2.RangeRequest(key=b"late"), timeout=30)  # follows the put's headers
    return put


@pytest.mark.parametrize("deletes_files", [False, True])
def test_d32_a_write_during_the_drain_is_served_and_kept(tmp_path, deletes_files):
    with cluster(tmp_path, 1, "disk", LONG_DRAIN) as running, channel(running.members[0].endpoint) as connection:
        (member,), may_send, may_finish = running.members, threading.Event(), threading.Event()
        watch = rpc_pb2_grpc.WatchStub(connection).Watch(iter([rpc_pb2.WatchRequest(create_request={"key": b"k"})]))
        assert next(watch).created
        put, unfinished = begin_put(connection, may_send), begin_put(connection, may_finish)
        member.signal(signal.SIGTERM)
        wait_until("closed listener", lambda: not is_listening(member))
        assert (watch.code(), watch.details()) == (grpc.StatusCode.UNAVAILABLE, STOPPED.message)
        may_send.set()
        assert put.code() is grpc.StatusCode.OK
        if deletes_files:
            shutil.rmtree(member.data_dir / "wal")
        unfinished.cancel()
        may_finish.set()
        assert member.wait() == 0
        running.start()
        request = rpc_pb2.RangeRequest(key=b"late")
        assert rpc_pb2_grpc.KVStub(connection).Range(request, timeout=30, wait_for_ready=True).count == 1


def test_a_client_that_never_leaves_does_not_prevent_a_clean_stop(tmp_path):
    with cluster(tmp_path, 1, "adr") as running, channel(running.members[0].endpoint) as connection:
        may_send = threading.Event()
        put = begin_put(connection, may_send)
        assert running.members[0].stop() == 0
        may_send.set()
        assert put.code() is grpc.StatusCode.UNAVAILABLE


def test_logins_that_still_wait_after_the_drain_get_the_error_that_clients_retry(tmp_path):
    with cluster(tmp_path, 1, "adr") as running:
        (member,) = running.members
        auth, wrong = enable(member).auth.stub, rpc_pb2.AuthenticateRequest(name="root", password="wrong")
        logins = [auth.Authenticate.future(wrong, timeout=120) for _ in range(1000)]  # These cannot share a check.
        wait_until("backlog of logins", lambda: member.metric("raftkv_password_queue_calls") > 500)
        assert member.stop() == 0
        assert {login.details() for login in logins} == {AUTH_FAILED.message, WRITE_NOT_ACCEPTED.message}


def test_stops_of_the_leader_and_a_follower_fail_no_put_and_all_members_can_stop_together(tmp_path):
    with cluster(tmp_path, 3, "adr") as running, ThreadPoolExecutor(4) as pool:
        target = "ipv4:" + ",".join(member.endpoint for member in running.members)
        with channel(target, ("grpc.lb_policy_name", "round_robin")) as connection:
            kv, is_done = rpc_pb2_grpc.KVStub(connection), threading.Event()

            def write() -> int:
                puts = 0
                while not is_done.wait(0.002):
                    kv.Put(rpc_pb2.PutRequest(key=b"k"), timeout=30, wait_for_ready=True)
                    puts += 1
                return puts

            writers, member = [pool.submit(write) for _ in range(4)], running.leader()
            try:
                for _ in ("as the leader", "as a follower"):
                    wait_until("clients", lambda: started_puts(member) > 10)
                    assert member.stop() == 0
                    member.start()
                    running.wait_healthy()
            finally:
                is_done.set()
            puts = sum(writer.result() for writer in writers)
            assert kv.Range(rpc_pb2.RangeRequest(key=b"k"), timeout=30).kvs[0].version == puts
        for member in running.members:
            member.signal(signal.SIGTERM)
        assert [member.wait() for member in running.members] == [0, 0, 0]
