"""A cluster restored from a real etcd snapshot serves the same data as that etcd."""

from __future__ import annotations

import json
import subprocess
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
from google.protobuf import json_format
from raftkv_node.backup.etcd_file import write_snapshot
from raftkv_node.config.errors import EXIT_USAGE
from raftkv_node.pb import admin_pb2, rpc_pb2

from tests.support.server.etcd_process import etcd
from tests.support.server.processes import RAFTKV, NodeProcess, cluster
from tests.support.server.users import Client, add_user, enable
from tools.conda import installed

pytestmark = pytest.mark.slow

LEASES = {77: 600, -5: 1200}
ALL = {"key": b"\0", "range_end": b"\0"}


def fill(source: NodeProcess) -> Client:
    """Writes keys with history and leases, deletions, a multi-key transaction, a compaction and users."""
    client = Client(source)
    for lease, seconds in LEASES.items():
        client.lease.LeaseGrant(rpc_pb2.LeaseGrantRequest(ID=lease, TTL=seconds))
    for number in range(200):
        key = b"key/%03d" % (number % 40)
        client.kv.Put(rpc_pb2.PutRequest(key=key, value=b"%d" % number * (number % 7), lease=(0, 77, -5)[number % 3]))
    client.kv.Compact(rpc_pb2.CompactionRequest(revision=100, physical=True))
    client.kv.DeleteRange(rpc_pb2.DeleteRangeRequest(key=b"key/00", range_end=b"key/005"))
    puts = [rpc_pb2.RequestOp(request_put=rpc_pb2.PutRequest(key=b"txn/%d" % n, value=b"x" * n)) for n in range(5)]
    client.kv.Txn(rpc_pb2.TxnRequest(success=puts))
    add_user(client, "ann", (2, b"key/", b"key0"))
    return enable(source)


def observed_state(client: Client, since: int) -> dict[str, Any]:
    """Returns the state that clients can observe, without cluster and member IDs."""
    answers: dict[str, Any] = {}
    for revision in (0, since, since + 50):
        answer = client.kv.Range(rpc_pb2.RangeRequest(**ALL, revision=revision))
        answers[f"at {revision}"] = answer.header.revision, list(answer.kvs)
    events: list[Any] = []
    watch = client.watch(rpc_pb2.WatchCreateRequest(**ALL, start_revision=since, prev_kv=True))
    while not events or events[-1].kv.mod_revision < answers["at 0"][0]:
        events += next(watch).events
    answers["events"] = events
    for lease in LEASES:
        left = client.lease.LeaseTimeToLive(rpc_pb2.LeaseTimeToLiveRequest(ID=lease, keys=True))
        answers[f"lease {lease}"] = left.grantedTTL, sorted(left.keys)
    answers["users"] = list(client.auth.UserList(rpc_pb2.AuthUserListRequest()).users)
    answers["role"] = list(client.auth.RoleGet(rpc_pb2.AuthRoleGetRequest(role="ann")).perm)
    return answers


def snapshot(*arguments: object) -> subprocess.CompletedProcess[str]:
    """Runs ``raftkv snapshot ARGUMENTS``."""
    command = [RAFTKV, "snapshot", *map(str, arguments)]
    return subprocess.run(command, capture_output=True, text=True, check=False, timeout=60)


def restored(file: Path) -> type[NodeProcess]:
    """Members that the command restores before their first start."""

    class Restored(NodeProcess):
        def start(self) -> None:
            if not self.data_dir.exists():
                listed = self.arguments[self.arguments.index("--initial-cluster") + 1]
                flags = ("--name", self.name, "--data-dir", self.data_dir, "--initial-cluster", listed)
                flags += ("--bump-revision=0",)  # The tests compare revisions and the history with etcd's.
                done = snapshot("restore", file, *flags, "--initial-advertise-peer-urls", self.peer_url)
                assert done.returncode == 0, done.stderr
            super().start()

    return Restored


@pytest.fixture(scope="module")
def was(tmp_path_factory: pytest.TempPathFactory) -> tuple[Path, dict[str, Any]]:
    """The directory of a stopped etcd, which contains a snapshot, and the state that its clients observed."""
    folder = tmp_path_factory.mktemp("etcd")
    with etcd(folder) as source:
        expected = observed_state(fill(source), since=100)
        source.control("--user", "root:pw", "snapshot", "save", str(folder / "snapshot.db"))
    return folder, expected


@pytest.fixture(scope="module")
def saved(was: tuple[Path, dict[str, Any]]) -> Path:
    """The path of etcd's snapshot."""
    return was[0] / "snapshot.db"


@pytest.mark.parametrize("name", ["", "member", "member/snap/db"])
def test_etcd_data_directory_is_refused_as_a_restore_source(
    name: str, was: tuple[Path, dict[str, Any]], tmp_path: Path
) -> None:
    done = snapshot("restore", was[0] / "data" / name, "--data-dir", tmp_path / "new")
    assert (done.returncode, "etcdctl snapshot save" in done.stderr) == (EXIT_USAGE, True)
    assert not (tmp_path / "new").exists()


def test_version_3_4_of_etcd_is_accepted_as_a_snapshot_source_but_rejected_as_a_replication_source(
    tmp_path: Path,
) -> None:
    programs = installed("etcd")  # conda-forge has 3.4
    file, password = tmp_path / "snapshot.db", tmp_path / "password"
    password.write_text("pw")
    with etcd(tmp_path / "old", programs=programs) as source:
        expected = observed_state(fill(source), since=100)
        source.control("--user", "root:pw", "snapshot", "save", str(file))
        with cluster(tmp_path / "new", 1, "adr", (), restored(file)) as made:
            one = made.members[0]
            assert observed_state(Client(one).log_in("root"), since=100) == expected
            command = [RAFTKV, "follow", "--source", source.endpoint, "--endpoints", one.endpoint]
            command += ["--source-user=root", f"--source-password-file={password}", f"--buffer={tmp_path}"]
            command += ["--user=root", f"--password-file={password}"]
            followed = subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)
    assert followed.returncode == 1 and "older than etcd 3.5" in followed.stderr, followed.stderr


def test_three_members_restored_from_etcd_serve_the_same_data(was: tuple[Path, dict[str, Any]], tmp_path: Path) -> None:
    folder, expected = was
    with cluster(tmp_path, 3, "disk", ("--minimum-durability", "process"), restored(folder / "snapshot.db")) as made:
        for one in made.members:
            assert observed_state(Client(one).log_in("root"), since=100) == expected
        ann = Client(made.members[0]).log_in("ann")
        put = ann.kv.Put(rpc_pb2.PutRequest(key=b"key/010", value=b"after"))
        assert put.header.revision == expected["at 0"][0] + 1


@pytest.mark.parametrize(
    ("change", "code", "text"),
    [
        (lambda data: data[:-5000], 74, "is truncated"),
        (lambda data: data[:9000] + b"?" + data[9001:], 75, "was changed or damaged"),
        (lambda data: b"a text" * 1000, 76, "is not an etcd or RaftKV snapshot"),
    ],
)
def test_verify_and_restore_reject_a_bad_snapshot_with_a_specific_exit_code_and_create_no_files(
    change: Callable[[bytes], bytes], code: int, text: str, tmp_path: Path, saved: Path
) -> None:
    bad = tmp_path / "bad.db"
    bad.write_bytes(change(saved.read_bytes()))
    for command in (("verify", bad), ("restore", bad, "--data-dir", tmp_path / "new")):
        done = snapshot(*command)
        assert (done.returncode, text in done.stderr) == (code, True), done.stderr
    assert [one.name for one in tmp_path.iterdir()] == ["bad.db"]


def test_verify_reports_the_revision_and_contents_of_a_snapshot(saved: Path) -> None:
    summary = json.loads(snapshot("verify", saved, "--json").stdout)
    hashed = summary.pop("hash")
    assert hashed
    assert summary == {
        "revision": 203,
        "compact_revision": 100,
        "keys": 40,
        "leases": 2,
        "users": 2,
        "roles": 2,
        "login_needed": True,
    }


def test_cluster_restored_from_a_raftkv_snapshot_has_the_same_data_and_hash(tmp_path: Path) -> None:
    flags = ("--minimum-durability", "process")
    with cluster(tmp_path / "old", 1, "disk", flags) as made:
        root = fill(made.members[0])
        expected = observed_state(root, since=100)
        hashed = root.maintenance.HashKV(rpc_pb2.HashKVRequest()).hash
        assert made.members[0].stop() == 0
        write_snapshot(made.members[0].data_dir / "backend", tmp_path / "snapshot.db")
    assert json.loads(snapshot("verify", tmp_path / "snapshot.db", "--json").stdout)["hash"] == hashed
    with cluster(tmp_path / "new", 1, "disk", flags, restored(tmp_path / "snapshot.db")) as made:
        root = Client(made.members[0]).log_in("root")
        assert observed_state(root, since=100) == expected
        assert root.maintenance.HashKV(rpc_pb2.HashKVRequest()).hash == hashed


def test_restore_accepts_cluster_and_member_ids_assigned_by_the_operator(saved: Path, tmp_path: Path) -> None:
    identity = admin_pb2.Identity(cluster_id=0xC0FFEE, member_id=0xA1, number=1, disk_uuid=bytes(range(16)))
    request = json_format.MessageToJson(admin_pb2.BootstrapRequest(identity=identity))
    flags = ("--data-dir", tmp_path / "data", "--namespace", "default", "--cluster-name", "demo")
    done = snapshot("restore", saved, *flags, "--bootstrap", request)
    assert (done.returncode, "member a1 of the new cluster c0ffee" in done.stdout) == (0, True), done.stderr
    again = snapshot("restore", tmp_path / "gone by now", *flags, "--bootstrap", request)
    assert (again.returncode, "is already restored" in again.stdout) == (0, True), again.stderr
    wrong = snapshot("restore", saved, *flags, "--bootstrap", "{}")
    assert (wrong.returncode, "requires --data-dir, and must contain" in wrong.stderr) == (EXIT_USAGE, True)
