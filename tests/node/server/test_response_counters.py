"""`grpc_server_handled_total` counts each call once, with the status that its client receives."""

from __future__ import annotations

import re
from pathlib import Path

import grpc
import pytest
from raftkv_node.pb import lock_pb2, rpc_pb2

from tests.support.server.processes import cluster
from tests.support.server.users import Client, refusal


@pytest.mark.slow
def test_failed_cancelled_and_timed_out_calls_are_counted_and_internal_calls_are_not(tmp_path: Path) -> None:
    with cluster(tmp_path, 2, "disk") as running:
        client = Client(running.members[0])

        def handled() -> dict[tuple[str, str], float]:
            pattern = r'grpc_server_handled_total\{grpc_code="(\w+)",grpc_method="(Txn|Put|Lock|Watch)".* (\S+)'
            return {(rpc, code): float(n) for code, rpc, n in re.findall(pattern, client.member.get("/metrics")[1])}

        client.lock.Lock(lock_pb2.LockRequest(name=b"lock"))
        for op in ({"request_range": {"key": b"k", "revision": 99}}, {"request_put": {"key": b"k", "lease": 1}}):
            refusal(client.kv.Txn, rpc_pb2.TxnRequest(success=[op]))
        watch = client.watch(rpc_pb2.WatchCreateRequest(key=b"k"))
        assert next(watch).created and watch.cancel()
        running.members[1].kill()
        with pytest.raises(grpc.RpcError, match="timed out"):
            client.kv.Put(rpc_pb2.PutRequest(key=b"k"))
        assert handled() == {
            ("Lock", "OK"): 1,
            ("Txn", "OutOfRange"): 1,
            ("Txn", "NotFound"): 1,
            ("Watch", "Canceled"): 1,
            ("Put", "Unavailable"): 1,
        }
