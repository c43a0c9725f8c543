"""A stream that cannot continue fails, instead of leaving its command without progress."""

import signal
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from types import SimpleNamespace

import grpc
import pytest
from raftkv_node.follow.source import Rate, Watch
from raftkv_node.pb import rpc_pb2, rpc_pb2_grpc
from raftkv_node.remote.client import Access, Remote, RemoteError
from raftkv_node.remote.streams import Stalled, responses

from tests.support.server.processes import cluster


@pytest.fixture
def remote():
    """A server that sends one watch response, and then only answers pings."""
    stopping = threading.Event()

    def watch(*_):
        yield b"first"
        stopping.wait()

    methods = {"Watch": grpc.stream_stream_rpc_method_handler(watch)}
    server = grpc.server(ThreadPoolExecutor(1), [grpc.method_handlers_generic_handler("etcdserverpb.Watch", methods)])
    connected = Remote(Access("source", (f"127.0.0.1:{server.add_insecure_port('127.0.0.1:0')}",)))
    server.start()
    yield connected
    stopping.set()
    connected.close()
    server.stop(0).wait()


@pytest.mark.slow
def test_a_stream_times_out_if_the_member_sends_nothing_but_not_if_the_client_reads_slowly(remote):
    call = remote.channel().unary_stream("/etcdserverpb.Watch/Watch")(b"")
    call.initial_metadata()
    stream = responses(call, 1)
    assert next(stream) == b"first"
    time.sleep(1.3)
    assert not call.cancelled()
    with pytest.raises(Stalled, match="no data for 1 s"):
        next(stream)


def test_the_replication_watch_fails_if_there_is_no_disk_space_to_buffer_events(remote):
    def put(_):
        raise OSError("No space left on device")

    watch = Watch(remote, 1, SimpleNamespace(put=put, close=lambda: None), Rate(0))
    with pytest.raises(RemoteError, match="--buffer: No space left"):
        watch.wait_created()
    watch.close()


@pytest.mark.long
def test_a_watch_on_a_frozen_member_fails_before_the_default_ping_timeout(tmp_path):
    with cluster(tmp_path, 1, "disk") as running:
        (member,) = running.members
        with closing(Remote(Access("source", (member.endpoint,)))) as connected:
            create = rpc_pb2.WatchRequest(create_request={"key": b"key"})
            call = rpc_pb2_grpc.WatchStub(connected.channel()).Watch(iter([create]), timeout=45)
            assert next(call).created
            member.signal(signal.SIGSTOP)
            assert call.code() == grpc.StatusCode.UNAVAILABLE
