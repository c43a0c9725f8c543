"""A cluster is migrated while in use. Nothing is lost or duplicated, and no lock has two holders."""

from __future__ import annotations

import os
import random
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import grpc
import pytest
from raftkv_node.follow import cutover
from raftkv_node.follow.progress import Progress
from raftkv_node.follow.replicator import Replicator
from raftkv_node.follow.source import Rate, Source
from raftkv_node.follow.target import Target
from raftkv_node.pb import rpc_pb2
from raftkv_node.remote.client import Access, Remote, RemoteError

from tests.interop.moves.harness import (
    Client,
    Follow,
    LeaseHolder,
    Watcher,
    assert_same,
    etcd_from,
    fill,
    history,
    last_writes,
    start_writer,
    urls,
    wait_until_caught_up,
)
from tests.support.polling import wait_until
from tests.support.server.etcd_process import EtcdProcess
from tests.support.server.processes import Cluster, cluster

FULL = os.environ.get("MOVES") == "full"
SIZE = 3 if FULL else 1
KEYS = 5_000 if FULL else 300
KILLS = 30
long = pytest.mark.skipif(not FULL, reason="make test-moves runs it")


@pytest.fixture
def etcd(tmp_path: Path) -> Iterator[Cluster]:
    with cluster(tmp_path / "etcd", SIZE, "disk", (), EtcdProcess) as made:
        yield made


@pytest.fixture
def here(tmp_path: Path) -> Iterator[Cluster]:
    with cluster(tmp_path / "here", SIZE, "adr") as made:
        yield made


@pytest.mark.slow
def test_migration_from_etcd_loses_no_write_or_watch_event(etcd: Cluster, here: Cluster, tmp_path: Path) -> None:
    source, target = Client(etcd.members[0].endpoint), Client(here.members[0].endpoint)
    fill(source, 1, KEYS)
    source.compact(KEYS // 3)
    watcher = Watcher(etcd.members[0].endpoint, KEYS // 3)
    writer = start_writer(etcd.members[0].endpoint, 1)
    buffer = tmp_path / "own"
    follow = Follow(etcd, here, tmp_path / "first", "--buffer", str(buffer))
    follow.wait_for("serves reads")
    follow.kill()
    assert buffer.stat().st_mode & 0o77 == 0, "others could read all keys"
    follow = Follow(etcd, here, tmp_path / "first")
    level = wait_until_caught_up(source, target)
    assert_same(source, target, level)
    with pytest.raises(grpc.RpcError, match="read-only replica cluster"):
        target.put(b"k")
    source.grant(7, 2)
    LeaseHolder(source, 7)
    held = source.put(b"lock", lease=7)
    cutover = Follow(etcd, here, tmp_path / "second", "--cutover")
    cutover.wait_for("close the client ports")
    opened = time.monotonic()
    assert follow.process.wait(30) == 0, follow.log_text()
    writer.address = here.members[0].endpoint
    watcher.move(here.members[0].endpoint)
    with pytest.raises(grpc.RpcError, match="corrupt cluster"):
        source.put(b"k")
    last = source.range(count_only=True).header.revision
    assert_same(source, target, last)
    assert list(history(source, level, last)) == list(history(target, level, last))
    time.sleep(max(0.0, opened + 4 - time.monotonic()))
    assert target.range(key=b"lock", range_end=b"").count == 1, "its holder may keep it alive at the source"
    for one in etcd.members:
        one.kill()
    assert cutover.process.wait(30) == 0, cutover.log_text()
    wait_until("end of the lock", lambda: not target.range(key=b"lock", range_end=b"").count)
    assert target.range(key=b"w/", range_end=b"w0").header.revision > last
    writer.stop()
    newest = target.range(count_only=True).header.revision
    wait_until("all events", lambda: watcher.next_revision > newest)
    watcher.stop()
    assert held in {revision for revision, _, _ in watcher.events}
    assert len(watcher.events) == len(set(watcher.events)), "something came twice"
    assert sorted({revision for revision, _, _ in watcher.events}) == list(range(KEYS // 3, newest + 1))
    now = {one.key: (one.value, one.mod_revision) for one in target.range(key=b"w/", range_end=b"w0").kvs}
    assert now == last_writes(writer)


@long
def test_replication_loads_a_new_snapshot_if_the_source_compacted_unreplicated_revisions(
    etcd: Cluster, here: Cluster, tmp_path: Path
) -> None:
    """Also covers a revision that is larger than one step, and users that were added meanwhile."""
    source, target = Client(etcd.members[0].endpoint), Client(here.members[0].endpoint)
    fill(source, 2, KEYS)
    source.put(b"gone", b"x")
    follow = Follow(etcd, here, tmp_path / "follow")
    follow.wait_for("serves reads")
    old = Watcher(here.members[0].endpoint, wait_until_caught_up(source, target) + 1)
    follow.kill()
    source.kv.DeleteRange(rpc_pb2.DeleteRangeRequest(key=b"gone"), timeout=20)
    fill(source, 3, KEYS)
    source.compact(int(source.range().header.revision) - 5)
    follow = Follow(etcd, here, tmp_path / "follow")
    follow.wait_for("loading a new snapshot")
    assert_same(source, target, wait_until_caught_up(source, target))
    wait_until("end of the old watch", lambda: old.compacted > 0)
    old.stop()
    for at in range(0, 20_000, 100):
        ops = [rpc_pb2.RequestOp(request_put=rpc_pb2.PutRequest(key=b"long/%060d" % (at + i))) for i in range(100)]
        source.kv.Txn(rpc_pb2.TxnRequest(success=ops), timeout=20)
    source.kv.DeleteRange(rpc_pb2.DeleteRangeRequest(key=b"long/", range_end=b"long0"), timeout=20)
    level = wait_until_caught_up(source, target)
    assert_same(source, target, level)
    assert list(history(source, level - 3, level)) == list(history(target, level - 3, level))
    source.auth.RoleAdd(rpc_pb2.AuthRoleAddRequest(name="readers"), timeout=20)
    wait_until("role", lambda: "readers" in target.auth.RoleList(rpc_pb2.AuthRoleListRequest(), timeout=20).roles)
    source.compact(level)
    wait_until("compaction", lambda: _compacted(target, level))
    assert source.leases() == target.leases()
    assert follow.end() == 0


@long
def test_a_migration_succeeds_with_auth_enabled_and_copies_the_root_user(etcd: Cluster, tmp_path: Path) -> None:
    """Uses the operator's setup: the admin token, and a user that the replica has only after the snapshot."""
    source, member = Client(etcd.members[0].endpoint), etcd.members[0]
    fill(source, 8, KEYS)
    assert isinstance(member, EtcdProcess)
    member.control("user", "add", "root:secret")
    member.control("auth", "enable")
    (tmp_path / "token").write_text("admin")
    (tmp_path / "password").write_text("secret\n")
    flags = [f"--admin-token-file={tmp_path / 'token'}"]
    for side in ("source-", ""):
        flags += [f"--{side}user=root", f"--{side}password-file={tmp_path / 'password'}"]
    with cluster(tmp_path / "operated", SIZE, "disk", ("--admin-token-file", str(tmp_path / "token"))) as here:
        follow = Follow(etcd, here, tmp_path / "follow", *flags)
        follow.wait_for("following: revision")
        cutover = Follow(etcd, here, tmp_path / "cutover", "--cutover", *flags)
        cutover.wait_for("close the client ports")
        for one in etcd.members:
            one.kill()
        assert cutover.process.wait(60) == 0, cutover.log_text()
        assert follow.process.wait(60) == 0, follow.log_text()
        target = Client(here.members[0].endpoint)
        with pytest.raises(grpc.RpcError, match="user name is empty"):
            target.put(b"k")
        login = target.auth.Authenticate(rpc_pb2.AuthenticateRequest(name="root", password="secret"), timeout=20)
        put = rpc_pb2.PutRequest(key=b"k")
        assert target.kv.Put(put, metadata=[("token", login.token)], timeout=20).header.revision > KEYS


def _compacted(client: Client, revision: int) -> bool:
    try:
        client.range(revision=revision - 1)
    except grpc.RpcError as error:
        return "compacted" in str(error.details())
    return False


def follower_of(etcd: Cluster, target: Target, buffer: Path) -> Replicator:
    """Returns a follower that runs in this process."""
    remote = Remote(Access("source", Access.urls(urls(etcd))))
    return Replicator(Source(remote, Rate(0)), target, buffer, 1 << 20, Progress())


@pytest.mark.slow
@pytest.mark.parametrize(("moment", "fence_seconds"), [("compare_keys", 60.0), ("lift_fence", 0.0)])
def test_a_failed_cutover_leaves_the_source_read_only_if_another_cutover_is_running(
    etcd: Cluster, here: Cluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, moment: str, fence_seconds: float
) -> None:
    """Otherwise clients could write to the source after the new cluster has opened.

    The other cutover runs just before this one compares the keys or lifts its fence.
    """
    source = Client(etcd.members[0].endpoint)
    source.put(b"k")
    go_on, other = getattr(cutover, moment), list[Follow]()

    def go_on_later(*arguments: Any) -> Any:
        monkeypatch.undo()
        other.append(Follow(etcd, here, tmp_path / "other", "--cutover"))
        other[0].wait_for("close the client ports")
        return go_on(*arguments)

    monkeypatch.setattr(cutover, moment, go_on_later)
    failing = follower_of(etcd, Target(Remote(Access("here", Access.urls(urls(here))))), tmp_path)
    with pytest.raises(RemoteError):
        cutover.Cutover(failing, fence_seconds).run(False)
    assert other[0].end() == 2 and "until you run this command again" in other[0].log_text()
    with pytest.raises(grpc.RpcError, match="corrupt cluster"):
        source.put(b"slipped")


@pytest.mark.slow
def test_a_failed_cutover_makes_the_source_writable_even_if_an_earlier_attempt_left_it_read_only(
    etcd: Cluster, here: Cluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    source = Client(etcd.members[0].endpoint)
    source.put(b"k")
    follower = follower_of(etcd, Target(Remote(Access("here", Access.urls(urls(here))))), tmp_path)
    monkeypatch.setattr(cutover.Cutover, "_lift_fence", lambda _: None)
    for _ in range(2):
        with pytest.raises(RemoteError):
            cutover.Cutover(follower, 0.0).run(False)
    with pytest.raises(grpc.RpcError, match="corrupt cluster"):
        source.put(b"k")
    monkeypatch.undo()
    with pytest.raises(RemoteError):
        cutover.Cutover(follower, 0.0).run(False)
    assert source.put(b"k") == 3


@long
def test_a_migration_resumes_after_its_processes_are_killed_at_random_times(
    etcd: Cluster, here: Cluster, tmp_path: Path
) -> None:
    """Repeatedly kills `raftkv follow` and a member, and then kills the cutover while writes are fenced."""
    source, target = Client(etcd.members[0].endpoint), Client(here.members[0].endpoint)
    rng = random.Random(6)
    fill(source, 6, KEYS)
    writer = start_writer(etcd.members[0].endpoint, 6)
    for number in range(KILLS):
        follow = Follow(etcd, here, tmp_path / "follow")
        time.sleep(rng.uniform(0.6, 1.6))
        follow.kill()
        if number % 2:
            here.members[0].kill()
            here.members[0].start()
            source.compact(int(source.range(count_only=True).header.revision))
    here.wait_healthy()
    writer.stop()
    failing = Follow(etcd, here, tmp_path / "follow", "--cutover", "--fence-seconds", "0")
    assert failing.process.wait(60) == 1
    assert "accepts writes again" in failing.log_text()
    source.put(b"after", b"1")
    killed = Follow(etcd, here, tmp_path / "killed", "--cutover")
    killed.wait_for("now rejects writes")
    killed.kill()
    cutover = Follow(etcd, here, tmp_path / "cutover", "--cutover", "--source-is-closed")
    assert cutover.process.wait(60) == 0, cutover.log_text()
    assert_same(source, target)
    assert source.leases() == target.leases()
    assert target.put(b"k") == source.range().header.revision + 1


@pytest.mark.slow
def test_the_replica_enforces_the_source_clusters_auth_once_the_snapshot_is_loaded(
    etcd: Cluster, here: Cluster, tmp_path: Path
) -> None:
    source, target = Client(etcd.members[0].endpoint), Client(here.members[0].endpoint)
    source.put(b"k")
    source.auth.UserAdd(rpc_pb2.AuthUserAddRequest(name="root", password="secret"), timeout=20)
    source.auth.RoleAdd(rpc_pb2.AuthRoleAddRequest(name="root"), timeout=20)
    source.auth.UserGrantRole(rpc_pb2.AuthUserGrantRoleRequest(user="root", role="root"), timeout=20)
    source.auth.AuthEnable(rpc_pb2.AuthEnableRequest(), timeout=20)
    password = tmp_path / "password"
    password.write_text("secret\n")
    users = [
        flag for side in ("source-", "") for flag in (f"--{side}user", "root", f"--{side}password-file", str(password))
    ]
    follow = Follow(etcd, here, tmp_path / "follow", *users)
    follow.wait_for("serves reads")
    with pytest.raises(grpc.RpcError, match="user name is empty"):
        target.range()
    cutover = Follow(etcd, here, tmp_path / "cutover", "--cutover", "--source-is-closed", *users)
    assert cutover.process.wait(60) == 0, cutover.log_text()
    token = target.auth.Authenticate(rpc_pb2.AuthenticateRequest(name="root", password="secret"), timeout=20).token
    put = rpc_pb2.PutRequest(key=b"k")
    assert target.kv.Put(put, timeout=20, metadata=(("token", token),)).header.revision == 3
    assert follow.process.wait(30) == 0, follow.log_text()


@long
def test_a_replica_cluster_is_promoted_after_its_source_is_lost(here: Cluster, tmp_path: Path) -> None:
    with cluster(tmp_path / "first", SIZE, "adr") as first:
        source, target = Client(first.members[0].endpoint), Client(here.members[0].endpoint)
        fill(source, 4, KEYS)
        source.compact(KEYS // 2)
        follow = Follow(first, here, tmp_path / "follow")
        follow.wait_for("serves reads")
        writer = start_writer(first.members[0].endpoint, 4)
        level = wait_until_caught_up(source, target)
        assert_same(source, target, level)
        writer.stop()
        source.grant(7, 2)
        last = source.put(b"lock", lease=7)
        assert wait_until_caught_up(source, target) >= last
    follow.kill()
    promoted = Follow(None, here, tmp_path / "promote", "--promote")
    assert promoted.process.wait(30) == 0, promoted.log_text()
    assert "0 revisions are known to be missing" in promoted.log_text()
    assert {one.key: one.mod_revision for one in target.range(key=b"w/", range_end=b"w0").kvs} == {
        key: revision for key, (_, revision) in last_writes(writer).items()
    }
    assert target.put(b"k") > last
    wait_until("end of the lock", lambda: not target.range(key=b"lock", range_end=b"").count)


@long
def test_a_promotion_finishes_loading_a_downloaded_snapshot_without_the_source(
    etcd: Cluster, here: Cluster, tmp_path: Path
) -> None:
    """The command dies while loading the snapshot, and then the source is lost."""

    class Dying(Target):
        def step(self, phase: int, records: Any = None, **more: Any) -> None:
            if records and any(self.state.position):
                raise InterruptedError
            super().step(phase, records, **more)

    source, target = Client(etcd.members[0].endpoint), Client(here.members[0].endpoint)
    fill(source, 7, KEYS)
    for number in range(4):
        source.put(b"large%d" % number, bytes(1 << 20))
    kvs = source.range().kvs
    follower = follower_of(etcd, Dying(Remote(Access("here", Access.urls(urls(here))))), tmp_path)
    with pytest.raises(InterruptedError):
        follower.run(lambda: False)
    for one in etcd.members:
        one.kill()
    with pytest.raises(grpc.RpcError, match="is loading a snapshot"):
        target.range()
    refused = Follow(None, here, tmp_path / "other", "--promote")
    assert refused.process.wait(30) == 1
    assert "only part of a snapshot" in refused.log_text()
    promoted = Follow(None, here, tmp_path, "--promote")
    assert promoted.process.wait(60) == 0, promoted.log_text()
    assert list(target.range().kvs) == list(kvs)


@pytest.mark.slow
def test_migration_between_raftkv_clusters_and_back_to_etcd_keeps_all_data(here: Cluster, tmp_path: Path) -> None:
    """The return to etcd uses a snapshot. Writes pause from the fence until etcd serves."""
    with cluster(tmp_path / "first", SIZE, "adr") as first:
        source, target = Client(first.members[0].endpoint), Client(here.members[0].endpoint)
        fill(source, 5, KEYS)
        follow = Follow(first, here, tmp_path / "follow", "--cutover")
        follow.wait_for("close the client ports")
        assert_same(source, target)
        with pytest.raises(grpc.RpcError, match="corrupt cluster"):
            source.put(b"k")
        assert target.put(b"k") == source.range().header.revision + 1
    assert follow.process.wait(30) == 0, follow.log_text()
    with etcd_from(here, tmp_path) as etcd:
        with pytest.raises(grpc.RpcError, match="corrupt cluster"):
            target.put(b"k")
        assert_same(target, Client(etcd.members[0].endpoint))
        assert target.leases() == Client(etcd.members[0].endpoint).leases()
