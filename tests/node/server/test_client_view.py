"""What etcd's clients see while members start, leave or run out of space."""

import queue
import subprocess
import time

import grpc
import pytest
from raftkv_node.pb import rpc_pb2, rpc_pb2_grpc

from tests.support.polling import wait_until
from tests.support.server.added_member import add_member
from tests.support.server.etcd_process import etcd_programs
from tests.support.server.processes import channel, cluster

pytestmark = pytest.mark.slow

REQUIRE_LEADER = (("hasleader", "true"),)


def watch(connection):
    requests = queue.SimpleQueue()
    requests.put(rpc_pb2.WatchRequest(create_request=rpc_pb2.WatchCreateRequest(key=b"k")))
    return rpc_pb2_grpc.WatchStub(connection).Watch(iter(requests.get, None), metadata=REQUIRE_LEADER, timeout=120)


def restart_alone(three):
    """Restarts one member while the others are down, and returns it once it serves."""
    three.kill_all()
    member = three.members[0]
    member.start()

    def serves():
        with channel(member.endpoint) as connection:
            try:
                return rpc_pb2_grpc.MaintenanceStub(connection).Status(rpc_pb2.StatusRequest(), timeout=5).leader == 0
            except grpc.RpcError:
                return False

    wait_until("status without a leader", serves)
    return member


def test_require_leader_calls_to_a_restarted_member_wait_until_a_leader_is_elected(tmp_path):
    with cluster(tmp_path, 3, "disk") as three:
        with channel(three.leader().endpoint) as connection:
            revision = rpc_pb2_grpc.KVStub(connection).Put(rpc_pb2.PutRequest(key=b"k"), timeout=20).header.revision
        # The wait is two election timeouts plus five seconds.
        three.members[0].arguments += ["--election-timeout", "20000"]
        with channel(restart_alone(three).endpoint) as connection:
            kv, responses = rpc_pb2_grpc.KVStub(connection), watch(connection)
            read = kv.Range.future(rpc_pb2.RangeRequest(key=b"k"), metadata=REQUIRE_LEADER, timeout=120)
            kv.Range(rpc_pb2.RangeRequest(key=b"k", serializable=True), timeout=20)
            for member in three.members[1:]:
                member.start()
            created = next(responses)
            assert (created.created, created.header.revision) == (True, revision)
            assert read.result().count == 1


def test_require_leader_calls_to_a_restarted_member_fail_if_no_leader_is_elected_in_time(tmp_path):
    with cluster(tmp_path, 3, "disk") as three, channel(restart_alone(three).endpoint) as connection:
        for _ in range(2):
            with pytest.raises(grpc.RpcError, match="etcdserver: no leader"):
                next(watch(connection))


def test_the_leader_is_removed_through_a_follower(tmp_path):
    with cluster(tmp_path, 3, "disk") as three:
        leader = three.leader()
        with channel(next(one for one in three.members if one is not leader).endpoint) as connection:
            stub = rpc_pb2_grpc.ClusterStub(connection)
            leader_id = rpc_pb2_grpc.MaintenanceStub(connection).Status(rpc_pb2.StatusRequest(), timeout=20).leader
            left = stub.MemberRemove(rpc_pb2.MemberRemoveRequest(ID=leader_id), timeout=30).members
            assert len(left) == 2 and leader_id not in [one.ID for one in left]


def test_the_process_start_time_is_exported(tmp_path):
    before = time.time()
    with cluster(tmp_path, 1, "disk") as one:
        # The kernel reports its boot time in whole seconds.
        assert before - 2 <= one.members[0].metric("process_start_time_seconds") <= time.time() + 2


def test_a_learner_rejects_writes_with_the_status_code_that_each_etcd_client_version_treats_as_retryable(tmp_path):
    with cluster(tmp_path, 1, "disk") as one:
        voter, learner = one.members[0], add_member(one, is_learner=True)
        one.wait_healthy()
        codes = {"3.4": "UNAVAILABLE", "3.5": "UNAVAILABLE", "3.6": "FAILED_PRECONDITION", "": "FAILED_PRECONDITION"}
        with channel(learner.endpoint) as connection:
            for version, code in codes.items():
                metadata = [("client-api-version", version)] if version else []
                with pytest.raises(grpc.RpcError, match="rpc not supported for learner") as refused:
                    rpc_pb2_grpc.KVStub(connection).Put(rpc_pb2.PutRequest(key=b"k"), metadata=metadata, timeout=20)
                assert refused.value.code().name == code
        etcdctl = [etcd_programs() / "etcdctl", "--command-timeout=30s", "--dial-timeout=30s"]
        for _ in range(8):
            command = [*etcdctl, f"--endpoints={learner.endpoint},{voter.endpoint}", "put", "k", "v"]
            done = subprocess.run(command, capture_output=True, text=True, check=False)
            assert done.returncode == 0, done.stderr
