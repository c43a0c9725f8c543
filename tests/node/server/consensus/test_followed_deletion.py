"""The member processes of a replica cluster keep their leader while they apply a revision of a million deletions."""

from __future__ import annotations

from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path

import pytest
from raftkv_node.follow.target import FOLLOWING, LOADING, Record, Target, in_revisions, in_steps
from raftkv_node.pb import rpc_pb2, rpc_pb2_grpc
from raftkv_node.remote.client import Access, Remote
from raftkv_node.store.encoding import record, record_id, tombstone_record

from tests.support.polling import wait_until
from tests.support.server.processes import channel, cluster

KEYS = 1_000_000
TIMEOUT_SECONDS = 600


def key(number: int) -> bytes:
    return b"k%07d" % number


def puts() -> Iterator[Record]:
    for number in range(KEYS):
        yield record_id(2, number), record(key(number), 2, 2, 1, value=b"v", lease=0)


@pytest.mark.long
def test_a_replica_cluster_keeps_its_leader_while_deleting_a_million_keys(tmp_path: Path) -> None:
    """With two members, the leader is deposed if either of them stalls."""
    with cluster(tmp_path, 2, "disk") as replica:
        leader = replica.leader()
        wait_until("feature level", lambda: leader.metric("raftkv_feature_level") >= 1)
        with (
            closing(Remote(Access("the replica cluster", (f"http://{leader.endpoint}",)))) as remote,
            channel(leader.endpoint) as connection,
            ThreadPoolExecutor(1) as pool,
        ):
            kv, target = rpc_pb2_grpc.KVStub(connection), Target(remote)
            target.source = 1

            def exists(number: int) -> bool:
                request = rpc_pb2.RangeRequest(key=key(number), serializable=True)
                return bool(kv.Range(request, timeout=TIMEOUT_SECONDS).kvs)

            def delete_all() -> None:
                deletions = [(record_id(3, at, True), tombstone_record(key(at), 3)) for at in range(KEYS)]
                for part, revision in in_revisions(deletions):
                    target.step(FOLLOWING, part, revision=revision)

            term = remote.read_header().raft_term
            target.step(LOADING)
            for records in in_steps(puts()):
                target.step(LOADING, records)
            target.step(FOLLOWING, revision=2)

            reads_during_deletion = 0
            deleted = pool.submit(delete_all)

            def is_deleted() -> bool:
                nonlocal reads_during_deletion
                has_started = leader.metric("etcd_debugging_mvcc_keys_total") < KEYS
                first, last = exists(0), exists(KEYS - 1)
                assert first or not last, "part of the revision is visible"
                reads_during_deletion += has_started and first
                return deleted.done()

            wait_until("deletion", is_deleted, TIMEOUT_SECONDS)
            deleted.result()
            for member in replica.members:
                wait_until(f"healthy {member.name}", member.healthy, TIMEOUT_SECONDS)
                assert member.metric("etcd_debugging_mvcc_keys_total") == 0
            header = remote.read_header()
            assert (header.revision, header.raft_term) == (3, term)
            assert reads_during_deletion
