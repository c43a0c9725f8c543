"""A cutover whose source is unfenced while the command waits for the source to stop."""

import subprocess

import grpc
import pytest
from raftkv_node.follow.fence_monitor import FenceMonitor
from raftkv_node.follow.target import OPENED

from tests.interop.moves.harness import Follow, move

pytestmark = pytest.mark.slow


def test_every_cutover_retry_reports_writes_that_the_source_accepted_while_unfenced(tmp_path):
    with move(tmp_path) as sides:
        etcd, member = sides.etcd.members[0], sides.cluster.members[0]
        sides.source.put(b"before")
        follow = Follow(sides.etcd, sides.cluster, tmp_path / "first", "--cutover")
        try:
            follow.wait_for("now close the client ports")
            etcd.control("alarm", "disarm")
            follow.wait_for("is now raised again")
            assert "missing" not in follow.log_text()
            follow.kill()

            for _ in range(5):
                sides.replica.put(b"new")  # The replica's own revision must not hide the source's writes.
            etcd.control("alarm", "disarm")
            assert [sides.source.put(key) for key in (b"lost", b"also lost")] == [3, 4]
            follow = Follow(sides.etcd, sides.cluster, tmp_path / "second", "--cutover", "--closed-seconds=0")
            follow.wait_for("is now raised again")
            assert "revisions 3 to 4 are missing" in follow.log_text()
            with pytest.raises(grpc.RpcError, match="corrupt cluster"):
                sides.source.put(b"rejected")

            assert "etcdctl watch --prefix '' --rev=3" in follow.log_text()
            command = [etcd.programs / "etcdctl", f"--endpoints={etcd.endpoint}", "watch", "--prefix", "", "--rev=3"]
            with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as watch:
                lines = [watch.stdout.readline().strip() for _ in range(5)]
                watch.kill()
            assert lines == ["PUT", "lost", "", "PUT", "also lost"]

            etcd.kill()
            assert follow.process.wait(60) == 3
            assert member.stop() == 0
            member.start()
            assert sides.replicator().target.fetch_state().phase == OPENED
            follow = Follow(sides.etcd, sides.cluster, tmp_path / "third", "--cutover", "--source-is-closed")
            assert follow.process.wait(60) == 3
            assert "revisions 3 to 4 are missing" in follow.log_text()
        finally:
            follow.kill()


def test_a_lease_that_the_source_granted_while_unfenced_is_reported_and_not_copied(tmp_path):
    with move(tmp_path) as sides:
        etcd = sides.etcd.members[0]
        etcd.control("lease", "grant", "600")
        follow = Follow(sides.etcd, sides.cluster, tmp_path / "first", "--cutover")
        try:
            follow.wait_for("now close the client ports")
            follow.kill()
            etcd.control("alarm", "disarm")
            lease = int(etcd.control("lease", "grant", "600").split()[1], 16)
            follow = Follow(sides.etcd, sides.cluster, tmp_path / "second", "--cutover", "--source-is-closed")
            assert follow.process.wait(60) == 0
            assert f"this cluster lacks 1 of the source's leases, such as {lease:x}" in follow.log_text()
            assert lease not in sides.replicator().replica.leases()
        finally:
            follow.kill()


def test_the_new_cluster_stays_writable_if_the_source_address_now_points_to_it(tmp_path):
    with move(tmp_path) as sides:
        final = sides.source.put(b"before")
        follow = Follow(sides.etcd, sides.cluster, tmp_path / "first", "--cutover")
        follow.wait_for("now close the client ports")
        follow.kill()
        replicator = sides.replicator()
        target = replicator.target
        target.source = target.fetch_state().source_cluster_id
        sides.replica.put(b"new")
        monitor = FenceMonitor(target.remote.access, target, final, replicator.progress)
        monitor.check(target.remote.endpoint)
        monitor.finish()
        assert sides.replica.put(b"accepted") == final + 2
