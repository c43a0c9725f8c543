"""Fair scheduling and the memory limit in a real member."""

from __future__ import annotations

import time
from collections import Counter
from collections.abc import Iterable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import grpc
import pytest
from raftkv_node.bench import runner, workloads
from raftkv_node.bench.target import Target
from raftkv_node.bench.templates import Shape
from raftkv_node.pb import election_pb2, rpc_pb2, rpc_pb2_grpc
from raftkv_node.remote.flags import parse_endpoints
from raftkv_node.server.fairness.rate_limits import RATE_LIMITED
from raftkv_node.server.services.worker_reads import APPLIED_BUT_EXCEEDS_MEMORY, EXCEEDS_MEMORY
from raftkv_node.server.streams.watches import cancel_reason

from tests.support.engine.raw_http2 import Raw, message
from tests.support.machine import memory_bytes
from tests.support.polling import wait_until
from tests.support.server.processes import START_SECONDS, channel, cluster
from tests.support.server.users import READWRITE, SECONDS, add_user, enable, refusal

pytestmark = pytest.mark.slow

LIMIT_BYTES = 256 << 20
KEYS, VALUE_BYTES = 850, 100_000


def test_a_member_serves_four_concurrent_85_mb_range_responses_within_a_256_mib_memory_limit(tmp_path: Path) -> None:
    with cluster(tmp_path, 1, "disk", ("--memory-limit=256Mi",)) as members:
        member = members.members[0]
        assert member.process is not None
        assert member.metric("raftkv_memory_limit_bytes") == LIMIT_BYTES
        unlimited = ("grpc.max_receive_message_length", -1), ("grpc.use_local_subchannel_pool", 1)
        stubs = [rpc_pb2_grpc.KVStub(channel(member.endpoint, *unlimited)) for _ in range(4)]
        for number in range(KEYS):
            stubs[0].Put(rpc_pb2.PutRequest(key=b"k%04d" % number, value=bytes(VALUE_BYTES)), timeout=START_SECONDS)

        def read_all(stub: rpc_pb2_grpc.KVStub) -> int:
            response = stub.Range(rpc_pb2.RangeRequest(key=b"k", range_end=b"l"), timeout=3 * START_SECONDS)
            return sum(len(kv.value) for kv in response.kvs)

        descending = rpc_pb2.RangeRequest(key=b"k", range_end=b"l", sort_order=rpc_pb2.RangeRequest.DESCEND)
        with ThreadPoolExecutor(5) as threads:
            reads = [threads.submit(read_all, stub) for stub in stubs]
            refused = threads.submit(refusal, stubs[0].Range, descending)
            peak_bytes = 0
            while not all(call.done() for call in (*reads, refused)):
                # The pages of the mapped database are not counted, because the kernel reclaims them under a limit.
                peak_bytes = max(peak_bytes, memory_bytes(member.process.pid, "RssAnon", "RssShmem"))
                time.sleep(0.005)
        assert [read.result() for read in reads] == [KEYS * VALUE_BYTES] * 4
        assert refused.result() == (grpc.StatusCode.RESOURCE_EXHAUSTED, EXCEEDS_MEMORY.message)
        assert 0 < peak_bytes < LIMIT_BYTES

        delete = rpc_pb2.DeleteRangeRequest(key=b"k", range_end=b"l", prev_kv=True)
        assert refusal(stubs[0].DeleteRange, delete)[1] == APPLIED_BUT_EXCEEDS_MEMORY.message
        assert read_all(stubs[0]) == 0


def test_a_burst_of_writes_succeeds_unless_the_user_has_a_rate_limit(tmp_path: Path) -> None:
    with cluster(tmp_path, 1, "adr", ("--user-rate-limits=limited=5", "--bcrypt-cost=4")) as members:
        member = members.members[0]
        size = runner.Size(clients=6000, connections=4, total=12_000, call_timeout_seconds=START_SECONDS)
        flood = runner.run(Target(parse_endpoints(member.endpoint)[0]), workloads.put(), size, Shape(b"/flood/", 32, 8))
        assert (flood.errors, member.metric("etcd_mvcc_put_total")) == (0, 12_000)

        root = enable(member)
        add_user(root, "limited", (READWRITE, b"k", b""))
        root, limited = root.log_in("root"), root.log_in("limited")
        put = rpc_pb2.PutRequest(key=b"k")
        started = time.monotonic()
        calls = [limited.kv.stub.Put.future(put, timeout=START_SECONDS, metadata=limited.metadata) for _ in range(500)]
        for _ in range(50):
            root.kv.Put(put)
        failures = [call.details() for call in calls if call.exception() is not None]
        assert set(failures) == {RATE_LIMITED.message}
        assert 15 <= len(calls) - len(failures) <= 5 * (1 + time.monotonic() - started), "a burst and a full queue"
        rejected = member.metric(r'raftkv_throttle_rejected_requests_total\{reason="rate_limit",user="limited"\}')
        assert rejected == len(failures)


def test_a_rate_limit_counts_range_streams_and_watch_replays(tmp_path: Path) -> None:
    with cluster(tmp_path, 1, "adr", ("--user-rate-limits=ranges=2,replays=2,live=2", "--bcrypt-cost=4")) as members:
        member = members.members[0]
        root = enable(member)
        for user in ("ranges", "replays", "live"):
            add_user(root, user, (READWRITE, b"k", b""))
        revision = root.kv.Put(rpc_pb2.PutRequest(key=b"k")).header.revision

        client, request = root.log_in("ranges"), rpc_pb2.RangeRequest(key=b"k")
        calls = [client.kv.stub.RangeStream(request, timeout=SECONDS, metadata=client.metadata) for _ in range(100)]
        outcomes = Counter(outcome_of(call) for call in calls)
        assert set(outcomes) == {"", RATE_LIMITED.message}
        assert outcomes[""] >= 6, "a burst and a full queue"

        replay = rpc_pb2.WatchCreateRequest(key=b"k", start_revision=revision)
        client = root.log_in("replays")
        streams = [client.watch(replay) for _ in range(100)]
        reasons = [next(stream).cancel_reason for stream in streams]
        assert set(reasons) == {"", cancel_reason(RATE_LIMITED)}
        for stream, reason in zip(streams, reasons, strict=True):
            assert reason or next(stream).events[0].kv.mod_revision == revision
            stream.cancel()

        stream = root.log_in("live").watch(*[rpc_pb2.WatchCreateRequest(key=b"k", start_revision=revision + 1)] * 50)
        assert [next(stream).canceled for _ in range(50)] == [False] * 50, "a watch without a replay is not counted"


def test_watches_on_a_stream_are_created_in_order_while_a_history_replay_is_rate_limited(tmp_path: Path) -> None:
    with cluster(tmp_path, 1, "adr", ("--user-rate-limits=limited=4", "--bcrypt-cost=4")) as members:
        root = enable(members.members[0])
        add_user(root, "limited", (READWRITE, b"k", b""))
        client = root.log_in("limited")
        replays = [rpc_pb2.WatchCreateRequest(key=b"k", start_revision=1, watch_id=number) for number in range(1, 7)]
        stream = client.watch(*replays, rpc_pb2.WatchCreateRequest(key=b"k", watch_id=7))
        assert [next(stream).watch_id for _ in range(7)] == [1, 2, 3, 4, 5, 6, 7]
        # A rejection would overtake the responses to the waiting requests, so the stream fails instead.
        assert outcome_of(client.watch(*[replays[0]] * 50)) == RATE_LIMITED.message


def test_a_rate_limit_counts_election_proclaim_calls_but_not_lease_keep_alives(tmp_path: Path) -> None:
    with cluster(tmp_path, 1, "adr", ("--user-rate-limits=limited=10", "--bcrypt-cost=4")) as members:
        root = enable(members.members[0])
        add_user(root, "limited", (READWRITE, b"k", b""))
        client, started = root.log_in("limited"), time.monotonic()
        revision = client.kv.Put(rpc_pb2.PutRequest(key=b"k")).header.revision
        for _ in range(19):
            client.election.Proclaim(election_pb2.ProclaimRequest(leader={"name": b"k", "key": b"k", "rev": revision}))
        assert time.monotonic() - started >= 1, "a burst of 10 calls, and 10 more at the rate"
        assert len(list(client.lease.LeaseKeepAlive(iter([rpc_pb2.LeaseKeepAliveRequest(ID=1)] * 300)))) == 300


@pytest.mark.parametrize("writes", [[], [{"request_put": {"key": b"k"}}]], ids=["read", "write"])
def test_unread_responses_of_one_user_do_not_block_transactions_of_another_user(
    tmp_path: Path, writes: list[object]
) -> None:
    with cluster(tmp_path, 1, "disk", ("--memory-limit=256Mi", "--bcrypt-cost=4")) as members:
        member = members.members[0]
        root = enable(member)
        add_user(root, "stalled", (READWRITE, b"k", b"l"))
        for number in range(30):
            root.kv.Put(rpc_pb2.PutRequest(key=b"k%d" % number, value=bytes(VALUE_BYTES)))
        txn = rpc_pb2.TxnRequest(success=[*writes, {"request_range": {"key": b"k", "range_end": b"l"}}])
        headers, connections = root.log_in("stalled").metadata, [Raw(member.client_port) for _ in range(16)]
        for connection in connections:
            connection.request("/etcdserverpb.KV/Txn", message(txn.SerializeToString()), headers=headers)
        waiting = r'raftkv_throttle_waiting_requests\{queue="memory"\}'
        wait_until("waiting responses", lambda: member.metric(waiting) > 0)
        for _ in connections:  # The users take turns, so the stalled user has every opportunity to use more memory.
            response = root.kv.Txn(rpc_pb2.TxnRequest(success=[{"request_range": {"key": b"k0"}}]))
            assert len(response.responses[0].response_range.kvs[0].value) == VALUE_BYTES
        assert member.metric(waiting) > 0
        for connection in connections:
            connection.sock.close()


def test_unread_write_responses_of_one_user_do_not_exhaust_the_memory_for_another_user(tmp_path: Path) -> None:
    with cluster(tmp_path, 1, "disk", ("--memory-limit=256Mi", "--bcrypt-cost=4")) as members:
        member = members.members[0]
        root = enable(member)
        add_user(root, "stalled", (READWRITE, b"k", b"l"))
        for key in (b"k1", b"k2", b"k3"):
            root.kv.Put(rpc_pb2.PutRequest(key=key, value=bytes(1_000_000)))
        read = {"request_range": {"key": b"k1", "range_end": b"l"}}
        txn = message(rpc_pb2.TxnRequest(success=[{"request_put": {"key": b"k"}}, read]).SerializeToString())
        headers, connections = root.log_in("stalled").metadata, [Raw(member.client_port) for _ in range(80)]
        for connection in connections:
            connection.request("/etcdserverpb.KV/Txn", txn, headers=headers)
            # Waiting for this write gives each transaction its own entry.
            root.kv.Put(rpc_pb2.PutRequest(key=b"other"))
        stub = rpc_pb2_grpc.KVStub(channel(member.endpoint, ("grpc.max_receive_message_length", -1)))
        response = stub.Txn(rpc_pb2.TxnRequest(success=[read] * 3), timeout=SECONDS, metadata=root.metadata)
        assert response.ByteSize() > 9_000_000
        assert member.metric("raftkv_memory_used_bytes") < LIMIT_BYTES
        for connection in connections:
            connection.sock.close()


def outcome_of(responses: Iterable[object]) -> str:
    """Reads a stream to its end. Returns its error message, or "" if it succeeded."""
    try:
        list(responses)
    except grpc.RpcError as error:
        return str(error.details())
    return ""
