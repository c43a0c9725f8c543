"""Requests of tens of MiB in a cluster without log buffers."""

import random

import grpc
import pytest
from raftkv_node.config.checks import MAX_REQUEST_BYTES
from raftkv_node.pb import rpc_pb2, rpc_pb2_grpc

from tests.support.polling import wait_until
from tests.support.server.processes import START_SECONDS, channel, cluster


def connect(member):
    return channel(member.endpoint, ("grpc.max_receive_message_length", -1))


def holds(member, value):
    with connect(member) as connection:
        found = rpc_pb2_grpc.KVStub(connection).Range(rpc_pb2.RangeRequest(key=b"k"), timeout=START_SECONDS)
    return [one.value for one in found.kvs] == [value]


def started(directory, size, limit):
    # The election timeout also extends the request timeout, which a busy machine needs for these sizes.
    return cluster(directory, size, "disk", (f"--max-request-bytes={limit}", "--election-timeout=3000"))


@pytest.mark.slow
def test_a_request_of_32_mib_is_forwarded_and_replicated(tmp_path):
    value = random.Random(1).randbytes((32 << 20) - 16)
    with started(tmp_path, 2, 32 << 20) as running:
        leader = running.leader()
        (follower,) = (one for one in running.members if one is not leader)
        with connect(follower) as connection:
            rpc_pb2_grpc.KVStub(connection).Put(rpc_pb2.PutRequest(key=b"k", value=value), timeout=START_SECONDS)
        assert holds(follower, value)


@pytest.mark.long
def test_a_put_of_the_maximum_size_survives_a_crash_and_reaches_watchers_and_a_lagging_member(tmp_path):
    limit = MAX_REQUEST_BYTES
    value = random.Random(1).randbytes(limit - 16)
    with started(tmp_path, 3, limit) as running:
        leader = running.leader()
        follower, lagging = (one for one in running.members if one is not leader)
        lagging.kill()
        with connect(follower) as connection:
            put = rpc_pb2_grpc.KVStub(connection).Put
            for _ in range(2):
                put(rpc_pb2.PutRequest(key=b"k", value=value), timeout=START_SECONDS)
            with pytest.raises(grpc.RpcError, match="request is too large"):
                put(rpc_pb2.PutRequest(key=b"k", value=bytes(limit)), timeout=START_SECONDS)
            create = rpc_pb2.WatchCreateRequest(key=b"k", start_revision=3, prev_kv=True)
            requests = iter([rpc_pb2.WatchRequest(create_request=create)])
            responses = rpc_pb2_grpc.WatchStub(connection).Watch(requests, timeout=START_SECONDS)
            event = next(event for response in responses for event in response.events)
            assert {event.kv.value, event.prev_kv.value} == {value}
        follower.kill()
        for member in (follower, lagging):
            member.start()
        for member in running.members:
            wait_until(f"healthy {member.name}", member.healthy)
            assert holds(member, value)
