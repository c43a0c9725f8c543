"""A removed member that is restarted while it can reach no peer (M4)."""

from __future__ import annotations

import errno
import io
import re
import subprocess
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from unittest.mock import Mock

import pytest
from raftkv_node.pb import admin_pb2, rpc_pb2
from raftkv_node.raft.configuration import Configuration
from raftkv_node.server.datadir.identity import Identity
from raftkv_node.server.member.member import Member
from raftkv_node.server.member.removal import RETRY_SECONDS, Removal
from raftkv_node.server.peers.hello import REMOVED
from raftkv_node.server.repair_mode.handshake import RepairHandshake
from raftkv_node.server.runtime.conditions import WAS_REMOVED
from raftkv_node.server.runtime.log import Logger

from tests.support.polling import wait_until
from tests.support.server import managed_members, users
from tests.support.server.force_new_cluster import ACCEPT, FLAG, get, put
from tests.support.server.processes import RAFTKV, NodeProcess, cluster
from tests.support.server.workers import Workers

SERIALIZABLE = rpc_pb2.RangeRequest(key=b"k", serializable=True)


def remove_and_isolate(members: list[NodeProcess], gone: NodeProcess, client: users.Client) -> None:
    """Removes `gone`, which exits, and then stops the other members."""
    client.kv.Put(rpc_pb2.PutRequest(key=b"k", value=b"old"))
    header = client.at(gone).kv.Range(rpc_pb2.RangeRequest(key=b"k")).header
    client.cluster.MemberRemove(rpc_pb2.MemberRemoveRequest(ID=header.member_id))
    assert gone.wait() == 0
    for one in members:
        one.kill()


def restart(gone: NodeProcess) -> None:
    gone.start()
    wait_until("the start", lambda: gone.log_text().count("started the member process") > 1 and gone.get("/livez")[0])


def raftkv(*arguments: object) -> subprocess.CompletedProcess[str]:
    return subprocess.run([RAFTKV, *map(str, arguments)], capture_output=True, text=True, timeout=120, check=False)


@pytest.fixture
def removed(tmp_path: Path, request: pytest.FixtureRequest) -> Iterator[NodeProcess]:
    """A stopped member that was removed as the leader or as a follower, and whose peer is down."""
    with cluster(tmp_path, 2, "disk") as running:
        leader = running.leader()
        (follower,) = (one for one in running.members if one is not leader)
        gone = leader if request.param == "leader" else follower
        remove_and_isolate(running.members, gone, users.Client(leader))
        yield gone


@pytest.mark.slow
@pytest.mark.parametrize("removed", ["follower", pytest.param("leader", marks=pytest.mark.long)], indirect=True)
def test_m4_a_restarted_removed_member_serves_no_reads_but_its_data_can_be_recovered(
    removed: NodeProcess, tmp_path: Path
) -> None:
    restart(removed)
    assert users.refusal(users.Client(removed).kv.Range, SERIALIZABLE)[1] == WAS_REMOVED.message
    saved = raftkv("snapshot", "save", tmp_path / "saved.db", f"--endpoints={removed.endpoint}")
    assert saved.returncode == 0 and "no quorum" in saved.stderr, saved.stderr
    assert removed.stop() == 0
    salvaged = raftkv("salvage", removed.data_dir, tmp_path / "salvaged.db", "--accept-data-loss")
    assert salvaged.returncode == 0, salvaged.stderr
    assert all(b"old" in (tmp_path / name).read_bytes() for name in ("saved.db", "salvaged.db"))

    cluster_id = Identity.decode((removed.data_dir / "identity").read_bytes()).cluster_id
    removed.arguments += [FLAG, f"{ACCEPT}={cluster_id:x}"]
    removed.start()
    wait_until("the new cluster", removed.healthy)
    assert get(removed, b"k") == b"old"
    put(removed, b"k", b"new")


@pytest.mark.slow
def test_m4_only_the_admin_token_saves_the_data_of_a_removed_member_that_has_users(tmp_path: Path) -> None:
    (token := tmp_path / "token").write_text("admin")
    (key := tmp_path / "key").write_text("k" * 64)  # A signed token stays valid after a restart.
    flags = ("--bcrypt-cost=4", f"--admin-token-file={token}", f"--auth-token=jwt,sign-method=HS256,priv-key={key}")
    with cluster(tmp_path, 2, "disk", flags) as running:
        root = users.enable(running.leader())
        (gone,) = (one for one in running.members if one is not root.member)
        remove_and_isolate(running.members, gone, root)
        restart(gone)
        former = root.at(gone)
        assert users.refusal(former.kv.Range, SERIALIZABLE)[1] == WAS_REMOVED.message
        assert users.refusal(next, former.maintenance.Snapshot(rpc_pb2.SnapshotRequest()))[1] == WAS_REMOVED.message
        saved = raftkv("snapshot", "save", tmp_path / "db", f"--endpoints={gone.endpoint}", f"--token-file={token}")
        assert saved.returncode == 0, saved.stderr
        root.member.start()
        assert gone.wait() == 0, "a peer's rejection must still stop the member"


@pytest.mark.slow
@pytest.mark.parametrize("next_step", ["retire", pytest.param("recovery", marks=pytest.mark.long)])
def test_m4_a_restarted_removed_member_still_obeys_the_operator(tmp_path: Path, next_step: str) -> None:
    managed = managed_members.Cluster(tmp_path, 2)
    first, gone = managed.nodes
    try:
        for node in managed.nodes:
            node.start()
        settings = managed_members.settings(1)
        first.call("Bootstrap", admin_pb2.BootstrapRequest(identity=first.identity(), settings=settings))
        identity = gone.identity()
        managed.change("AddMember", identity=identity)
        gone.call("Join", admin_pb2.JoinRequest(identity=identity, peers=[first.identity()]))
        managed.change("SetSettings", settings=managed_members.settings(1, opened=True))
        wait_until("an open cluster", first.healthy)
        put(first, b"k", b"old")
        wait_until("the key", lambda: gone.describe().revision == first.describe().revision)
        index = managed.change("RemoveMember", member_id=identity.member_id)
        wait_until("the record", lambda: Identity.decode((gone.data_dir / "identity").read_bytes()).is_removed)
        for node in managed.nodes:
            node.kill()
        restart(gone)
        assert users.refusal(users.Client(gone).kv.Range, SERIALIZABLE)[1] == WAS_REMOVED.message
        assert gone.describe().identity.member_id == identity.member_id
        if next_step == "retire":
            ids = {name: getattr(identity, name) for name in ("cluster_id", "member_id", "disk_uuid")}
            gone.call("Retire", admin_pb2.RetireRequest(configuration_index=index, **ids))
            assert gone.wait() == 0 and not any(gone.data_dir.iterdir())
        else:
            assert gone.stop() == 0
            new_ids = f"from={identity.cluster_id:x},cluster=1,member=2,disk={'ab' * 16}"
            subprocess.run([*gone.command(), f"--found-anew={new_ids}"], check=True, timeout=60)
            gone.start()
            wait_until("the new cluster", gone.healthy)
            assert get(gone, b"k") == b"old"
    finally:
        for node in managed.nodes:
            node.kill()


def test_m4_a_removal_applies_only_to_the_ids_for_which_it_was_recorded() -> None:
    stored = Identity.decode(Identity(bytes(16), cluster_id=1, member_id=2).with_removal().encode())
    assert stored.is_removed and stored.issue(Identity(bytes(16), cluster_id=1, member_id=2)) == stored
    assert not replace(stored, cluster_id=3).is_removed and not replace(stored, member_id=3).is_removed


def test_m4_a_removal_that_cannot_be_saved_is_logged_once_and_retried() -> None:
    log, workers = io.StringIO(), Workers()
    save = Mock(side_effect=[OSError(errno.ENOSPC, "full"), OSError(errno.ENOSPC, "full"), None])
    removal = Removal(Identity(bytes(16)), save, workers, Logger(stream=log))  # type: ignore[arg-type]
    for tick in range(10):
        removal.save(tick * RETRY_SECONDS / 2)
        workers.work()
    assert save.call_count == 3
    assert len(re.findall("cannot record the removal", log.getvalue())) == 1


def test_m4_a_member_in_repair_mode_records_its_removal(tmp_path: Path) -> None:
    handshake = RepairHandshake(tmp_path, Identity(bytes(16), cluster_id=1, member_id=2), Mock(), Configuration(), {})
    handshake.rejected(3, f"member 2 {REMOVED}")
    assert Identity.decode((tmp_path / "identity").read_bytes()).is_removed


@pytest.mark.interpreted
@pytest.mark.parametrize(
    ("last_index", "known_peers", "vote", "is_recorded"),
    [
        pytest.param(0, {2: 1}, 0, False, id="empty"),
        pytest.param(5, {}, 0, False, id="restored"),
        pytest.param(5, {2: 1}, 0, True, id="has met a peer"),
        pytest.param(5, {}, 1, True, id="has voted"),
    ],
)
def test_m4_only_a_member_that_has_taken_part_records_its_removal(last_index, known_peers, vote, is_recorded) -> None:
    """A forgotten member of an earlier cluster with the same IDs can reject a new or restored member."""
    member = Mock(raft=Mock(last_index=last_index, vote=vote), peer_generations=Mock(known=known_peers))
    Member._record_removal(member, 0.0)
    assert member._removal.save.called == is_recorded
