"""Member processes survive the largest requests under a memory limit that the kernel enforces."""

from __future__ import annotations

import random
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from itertools import islice
from pathlib import Path
from typing import Any

import grpc
import pytest
from raftkv_node.pb import rpc_pb2, rpc_pb2_grpc
from raftkv_node.server.services.worker_reads import EXCEEDS_MEMORY

from tests.support.engine.raw_http2 import Raw
from tests.support.server.containers import limited_cluster
from tests.support.server.processes import channel

pytestmark = pytest.mark.long

Op, Put, Range, Txn = rpc_pb2.RequestOp, rpc_pb2.PutRequest, rpc_pb2.RangeRequest, rpc_pb2.TxnRequest
ALL: dict[str, Any] = {"key": b"k", "range_end": b"l"}
LIMIT_BYTES = 256 << 20
DATA_BYTES = 85_000_000
TIMEOUT_SECONDS = 600


def connect(endpoint: str) -> grpc.Channel:
    """Returns a channel with a connection of its own that accepts responses of any size."""
    return channel(endpoint, ("grpc.max_receive_message_length", -1), ("grpc.use_local_subchannel_pool", 1))


@pytest.mark.parametrize("keys", [1000, 100_000])
def test_ranges_of_85_mb_are_served_or_rejected_under_a_256_mib_memory_limit(tmp_path: Path, keys: int) -> None:
    value = random.Random(1).randbytes(DATA_BYTES // keys)
    with limited_cluster(tmp_path, 1, f"--memory={LIMIT_BYTES}", f"--memory-swap={LIMIT_BYTES}") as running:
        (member,) = running.members
        assert member.metric("raftkv_memory_limit_bytes") == LIMIT_BYTES

        def read(request: rpc_pb2.RangeRequest) -> int | str:
            """Returns the number of correct values, or the error."""
            with connect(member.endpoint) as own:
                try:
                    response = rpc_pb2_grpc.KVStub(own).Range(request, timeout=TIMEOUT_SECONDS)
                except grpc.RpcError as error:
                    return str(error.details())
            return sum(kv.value == value for kv in response.kvs)

        with connect(member.endpoint) as connection, ThreadPoolExecutor(4) as pool:
            kv, per_txn = rpc_pb2_grpc.KVStub(connection), 10 if keys == 1000 else 125
            for first in range(0, keys, per_txn):
                puts = [Op(request_put=Put(key=b"k%06d" % (first + at), value=value)) for at in range(per_txn)]
                kv.Txn(Txn(success=puts), timeout=TIMEOUT_SECONDS)
            assert list(pool.map(read, [Range(**ALL)] * 4)) == [keys] * 4
            newest_first = Range(**ALL, sort_target=Range.MOD, sort_order=Range.DESCEND)
            assert list(pool.map(read, [newest_first] * 4)) == [EXCEEDS_MEMORY.message] * 4

            limit = keys // 50
            streams = [kv.RangeStream(Range(**ALL, limit=limit), timeout=TIMEOUT_SECONDS) for _ in range(200)]
            assert [sum(len(piece.range_response.kvs) for piece in stream) for stream in streams] == [limit] * 200
        assert member.healthy()


def test_a_member_limited_to_256_mib_of_memory_survives_small_requests_that_touch_280_mb_of_values(
    tmp_path: Path,
) -> None:
    value, keys = random.Random(1).randbytes(1_400_000), [b"k%03d" % number for number in range(200)]
    with limited_cluster(tmp_path, 1, f"--memory={LIMIT_BYTES}", f"--memory-swap={LIMIT_BYTES}") as running:
        (member,) = running.members
        with connect(member.endpoint) as connection:
            kv = rpc_pb2_grpc.KVStub(connection)
            for key in keys:
                kv.Put(Put(key=key, value=value), timeout=TIMEOUT_SECONDS)
            write_and_read = Txn(success=[Op(request_put=Put(key=b"a")), Op(request_range=Range(**ALL, limit=64))])
            with pytest.raises(grpc.RpcError) as refusal:
                kv.Txn(write_and_read, timeout=TIMEOUT_SECONDS)
            assert refusal.value.code() == grpc.StatusCode.RESOURCE_EXHAUSTED

            create = rpc_pb2.WatchCreateRequest(**ALL, prev_kv=True, fragment=True)
            requests = iter([rpc_pb2.WatchRequest(create_request=create)])
            watch = rpc_pb2_grpc.WatchStub(connection).Watch(requests, timeout=TIMEOUT_SECONDS)
            assert next(watch).created
            assert kv.DeleteRange(rpc_pb2.DeleteRangeRequest(**ALL), timeout=TIMEOUT_SECONDS).deleted == len(keys)
            events = islice((event for response in watch for event in response.events), len(keys))
            assert [event.kv.key for event in events if event.prev_kv.value == value] == keys
            watch.cancel()
        assert member.healthy()


def test_a_member_serves_ranges_as_its_key_index_nears_a_256_mib_memory_limit(tmp_path: Path) -> None:
    padding = b"." * 2000  # Long keys fill the index with few writes.
    with limited_cluster(tmp_path, 1, f"--memory={LIMIT_BYTES}", f"--memory-swap={LIMIT_BYTES}") as running:
        (member,) = running.members
        with connect(member.endpoint) as connection:
            kv, keys = rpc_pb2_grpc.KVStub(connection), 0

            def fill(share: float) -> None:
                nonlocal keys
                while member.metric("raftkv_memory_used_bytes") < share * LIMIT_BYTES:
                    for _ in range(4):
                        puts = [Op(request_put=Put(key=b"k%06d%s" % (keys + at, padding))) for at in range(125)]
                        kv.Txn(Txn(success=puts), timeout=TIMEOUT_SECONDS)
                        keys += len(puts)

            fill(0.8)
            reads = [kv.Range.future(Range(**ALL, limit=20_000), timeout=TIMEOUT_SECONDS) for _ in range(4)]
            assert [len(read.result().kvs) for read in reads] == [20_000] * 4
        assert member.healthy()


def test_a_member_limited_to_256_mib_of_memory_survives_420_mb_of_partly_sent_puts(tmp_path: Path) -> None:
    limits = f"--memory={LIMIT_BYTES}", f"--memory-swap={LIMIT_BYTES}"
    with limited_cluster(tmp_path, 1, *limits) as running, ExitStack() as stack:
        (member,) = running.members
        for _ in range(30):
            raw = Raw(member.client_port)
            stack.enter_context(raw.sock)
            raw.stall_puts(10)
        assert member.healthy()
        kv = rpc_pb2_grpc.KVStub(stack.enter_context(connect(member.endpoint)))
        assert kv.Put(Put(key=b"k", value=bytes(1_400_000)), timeout=TIMEOUT_SECONDS).header.revision == 2
        assert member.metric("raftkv_partial_requests_cancelled_total") > 270
