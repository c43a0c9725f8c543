"""D17 with real processes, whose value cache holds nothing: every value that apply needs is on disk."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from raftkv_node.pb import rpc_pb2, rpc_pb2_grpc

from tests.support.polling import wait_until
from tests.support.scripts import shebang
from tests.support.server import processes
from tests.support.server.processes import NodeProcess, channel, cluster

KEYS = 100
WITHOUT_CACHE = f"""{shebang()}
import sys
from raftkv_node.store.store import Store
open_store = Store.open
Store.open = lambda *arguments, **options: open_store(*arguments, **options | dict(value_cache_bytes=0))
from raftkv_node.cli import main
sys.exit(main())
"""


def wait_committed(nodes: list[NodeProcess], applied_index: float) -> None:
    """Waits until all entries up to an index are applied and committed to the backend."""
    for node in nodes:
        wait_until(
            f"commit of {node.name}",
            lambda node=node: (  # type: ignore[misc]
                node.metric("etcd_server_proposals_applied_total") >= applied_index
                and node.metric("raftkv_backend_buffered_bytes") == 0
            ),
        )


@pytest.mark.slow
@pytest.mark.interpreted("changes a default")
@pytest.mark.parametrize(("size", "mode"), [(1, "disk"), (3, "adr")])
def test_d17_members_without_a_value_cache_prefetch_and_stay_consistent(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, size: int, mode: str
) -> None:
    script = tmp_path / "raftkv-without-cache"
    script.write_text(WITHOUT_CACHE)
    script.chmod(0o700)
    monkeypatch.setattr(processes, "RAFTKV", str(script))
    with cluster(tmp_path, size, mode, ("--memory-limit=0",)) as made:  # A container's limit would resize the cache.
        node = made.members[-1]
        with channel(node.endpoint) as connection, ThreadPoolExecutor(8) as clients:
            kv = rpc_pb2_grpc.KVStub(connection)

            def put(n: int, value: bytes) -> bytes:
                request = rpc_pb2.PutRequest(key=b"k%03d" % n, value=value, prev_kv=True)
                return bytes(kv.Put(request, timeout=30).prev_kv.value)

            def swap(n: int, old: bytes, new: bytes) -> bool:
                compare = rpc_pb2.Compare(key=b"k%03d" % n, target=rpc_pb2.Compare.VALUE, value=old)
                op = rpc_pb2.RequestOp(request_put=rpc_pb2.PutRequest(key=b"k%03d" % n, value=new))
                return bool(kv.Txn(rpc_pb2.TxnRequest(compare=[compare], success=[op]), timeout=30).succeeded)

            assert set(clients.map(lambda n: put(n, b"one"), range(KEYS))) == {b""}
            wait_committed(made.members, node.metric("etcd_server_proposals_applied_total"))
            assert set(clients.map(lambda n: put(n, b"two"), range(KEYS))) == {b"one"}
            wait_committed(made.members, node.metric("etcd_server_proposals_applied_total"))
            assert all(clients.map(lambda n: swap(n, b"two", b"three"), range(KEYS)))
            assert not any(clients.map(lambda n: swap(n, b"two", b"four"), range(KEYS)))
            wait_committed(made.members, node.metric("etcd_server_proposals_applied_total"))
            reads = [kv.Range.future(rpc_pb2.RangeRequest(key=b"k%03d" % n), timeout=30) for n in range(KEYS + 1)]
            found = [[(one.key, one.value) for one in read.result().kvs] for read in reads]
            assert found == [*([(b"k%03d" % n, b"three")] for n in range(KEYS)), []]
            for one in made.members:
                fetched = one.metric("raftkv_apply_fetched_records_total")
                assert fetched > KEYS / 2
                # A busy machine may run a worker too late, which causes a few misses.
                assert one.metric("raftkv_apply_cache_misses_total") < fetched / 4
        hashes = set()
        for one in made.members:
            with channel(one.endpoint) as connection:
                answer = rpc_pb2_grpc.MaintenanceStub(connection).HashKV(rpc_pb2.HashKVRequest(), timeout=30)
                hashes.add((answer.hash, answer.header.revision))
        assert len(hashes) == 1
