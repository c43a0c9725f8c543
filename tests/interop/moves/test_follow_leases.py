"""A cutover and a promotion keep the TTL of every lease, or name the lease."""

import pytest
from raftkv_node.follow.cutover import Cutover
from raftkv_node.follow.progress import Progress
from raftkv_node.follow.promotion import promote
from raftkv_node.follow.target import FOLLOWING
from raftkv_node.pb import rpc_pb2
from raftkv_node.remote.client import RemoteError, in_pages
from raftkv_node.store.encoding import varint

from tests.interop.moves.harness import Follow, move
from tests.support.store.page_faults import replace_bytes

pytestmark = pytest.mark.slow

DAY_SECONDS = 86_400


def grant_with_keys(client, count):
    for page in in_pages(range(1, count + 1), 500):
        grants = [rpc_pb2.LeaseGrantRequest(ID=lease, TTL=DAY_SECONDS) for lease in page]
        for call in [client.lease.LeaseGrant.future(grant, timeout=60) for grant in grants]:
            call.result()
        puts = [{"request_put": {"key": b"%d" % lease, "lease": lease}} for lease in page]
        # etcd replays 1,000 revisions in one response, and needs minutes to split 100,000 events into fragments.
        for call in [client.kv.Txn.future(rpc_pb2.TxnRequest(success=ops), timeout=60) for ops in in_pages(puts, 10)]:
            call.result()


@pytest.mark.long
def test_a_cutover_keeps_the_ttls_of_100_000_new_leases(tmp_path):
    with move(tmp_path) as sides:
        target = sides.catch_up().target
        grant_with_keys(sides.source, 100_000)
        cutover = Follow(sides.etcd, sides.cluster, tmp_path / "cutover", "--cutover", "--source-is-closed")
        assert cutover.process.wait(600) == 0, cutover.log_text()
        print(cutover.log_text())
        assert list(target.leases().granted_seconds) == [DAY_SECONDS] * 100_000


def test_leases_are_replicated_before_the_keys_attached_to_them(tmp_path, monkeypatch):
    monkeypatch.setattr("raftkv_node.follow.leases.LEASES_PER_STEP", 2)
    with move(tmp_path) as sides:
        replicator = sides.catch_up()
        grant_with_keys(sides.source, 30)
        sides.catch_up(replicator)
        assert sides.replica.leases() == dict.fromkeys(range(1, 31), DAY_SECONDS)


def test_the_new_ttl_is_replicated_when_the_source_reuses_a_lease_id(tmp_path):
    with move(tmp_path) as sides:
        sides.source.grant(1, 600)
        replicator = sides.catch_up()
        sides.source.lease.LeaseRevoke(rpc_pb2.LeaseRevokeRequest(ID=1), timeout=20)
        grant_with_keys(sides.source, 1)
        sides.catch_up(replicator)
        assert sides.replica.leases() == {1: DAY_SECONDS}


def test_a_cutover_fails_if_a_lease_ttl_differs_between_source_and_replica(tmp_path):
    with move(tmp_path) as sides:
        grant_with_keys(sides.source, 3)
        replicator = sides.catch_up()
        replicator.target.step(FOLLOWING, leases=[{"id": 2, "granted_seconds": 5}])
        with pytest.raises(RemoteError, match="lease 2 has a TTL of 86400 s in the source and 5 s"):
            Cutover(replicator, 60).run(True)
        assert sides.source.put(b"unfenced")


def test_promoting_a_replica_cluster_reports_the_leases_whose_ttl_was_not_replicated(tmp_path, capsys):
    with move(tmp_path) as sides:
        replicator = sides.catch_up()
        for lease in (0xAAA, 0xBBB):
            sides.source.grant(lease, 60)
            sides.source.put(b"%x" % lease, lease=lease)
        sides.source.put(b"bbb")
        sides.source.lease.LeaseRevoke(rpc_pb2.LeaseRevokeRequest(ID=0xBBB), timeout=20)
        sides.catch_up(replicator)
        sides.etcd.members[0].kill()
        promote(replicator.target, Progress(), None)
        assert "leases with an unknown TTL: bbb\n" in capsys.readouterr().out
        assert sides.replica.put(b"promoted")


def test_a_cutover_detects_that_a_lease_without_keys_was_granted_again_with_a_different_ttl(tmp_path):
    with move(tmp_path) as sides:
        sides.source.grant(1, 600)
        replicator = sides.catch_up()
        replicator.catch_up()
        sides.source.lease.LeaseRevoke(rpc_pb2.LeaseRevokeRequest(ID=1), timeout=20)
        sides.source.grant(1, DAY_SECONDS)
        with pytest.raises(RemoteError, match="lease 1 has a TTL of 86400 s in the source and 600 s"):
            Cutover(replicator, 60).run(True)
        repeated = Follow(sides.etcd, sides.cluster, tmp_path / "cutover", "--cutover", "--source-is-closed")
        assert repeated.process.wait(120) == 0, repeated.log_text()
        assert sides.replica.leases() == {1: DAY_SECONDS}


def test_a_cutover_with_too_many_leases_reports_that_it_compared_their_ids_but_not_their_ttls(
    tmp_path, monkeypatch, capsys
):
    monkeypatch.setattr("raftkv_node.follow.leases.MAX_TTLS_COMPARED", 2)
    with move(tmp_path) as sides:
        grant_with_keys(sides.source, 3)
        Cutover(sides.catch_up(), 60).run(True)
        output = capsys.readouterr().out
        assert "3 lease IDs match" in output and "the TTLs of 3 leases were not read again" in output


def test_e8_a_cutover_grants_a_lease_that_the_source_lacks_and_names_its_key(tmp_path, capsys):
    with move(tmp_path) as sides:
        sides.source.grant(0xAAA, DAY_SECONDS)
        sides.source.put(b"orphan", b"value", lease=0xAAA)
        (etcd,) = sides.etcd.members
        etcd.stop()
        assert replace_bytes(etcd.data_dir / "member/snap/db", b"value0" + varint(0xAAA), b"value0" + varint(0xBBB))
        sides.etcd.start()
        replicator = sides.catch_up()
        assert sides.replica.leases() == {0xAAA: DAY_SECONDS, 0xBBB: 3600}
        Cutover(replicator, 60).run(True)
        assert capsys.readouterr().out.count("key orphan: its lease bbb is missing") == 2
        assert sides.replica.leases() == {0xAAA: DAY_SECONDS, 0xBBB: 3600}
