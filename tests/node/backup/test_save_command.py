"""The commands ``raftkv snapshot save``, ``status`` and ``delete``."""

from __future__ import annotations

import json
import subprocess
from collections.abc import Iterator
from pathlib import Path
from shutil import copyfile
from unittest.mock import patch

import grpc
import pytest
from raftkv_node.backup import save
from raftkv_node.backup.delete import delete_main
from raftkv_node.backup.errors import Kind
from raftkv_node.backup.storage.directory import DirectoryStorage
from raftkv_node.backup.storage.s3 import S3Storage
from raftkv_node.backup.storage.storage import StorageError
from raftkv_node.pb import rpc_pb2
from raftkv_node.store.errors import StoreCorrupt

from tests.support.backup.keys import key_file, new_key
from tests.support.polling import wait_until
from tests.support.server.processes import RAFTKV, Cluster, cluster
from tests.support.server.users import Client

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def one(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    with cluster(tmp_path_factory.mktemp("one"), 1, "adr", ("--bcrypt-cost", "4")) as made:
        client = Client(made.members[0])
        for number in range(5):
            client.kv.Put(rpc_pb2.PutRequest(key=b"%d" % number, value=bytes(9000)))
        client.auth.RoleAdd(rpc_pb2.AuthRoleAddRequest(name="root"))
        client.auth.UserAdd(rpc_pb2.AuthUserAddRequest(name="root", password="pw"))
        client.auth.UserGrantRole(rpc_pb2.AuthUserGrantRoleRequest(user="root", role="root"))
        client.auth.AuthEnable(rpc_pb2.AuthEnableRequest())
        yield made


def run(*arguments: str | Path) -> subprocess.CompletedProcess[str]:
    command = [RAFTKV, "snapshot", *map(str, arguments)]
    return subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)


def test_save_uses_the_first_reachable_endpoint(one: Cluster, tmp_path: Path) -> None:
    path, secret = tmp_path / "backup.db", tmp_path / "password"
    secret.write_text("pw\n")
    endpoints = f"http://127.0.0.1:1,{one.members[0].endpoint}"
    done = run("save", path, "--endpoints", endpoints, "--user=root", "--password-file", secret)
    assert done.returncode == 0 and done.stdout == f"{path}: {path.stat().st_size} bytes, at revision 6\n", done.stderr
    assert sorted(tmp_path.iterdir()) == [path, secret]
    assert path.stat().st_mode & 0o77 == 0
    status = json.loads(run("status", path, "--json").stdout)
    assert (status["records"], status["users"], status["digest"]) == (5, 1, "right")
    path.write_bytes(path.read_bytes()[:-4096])
    broken = run("status", path)
    assert broken.returncode == Kind.TRUNCATED.value and f"{path} is truncated" in broken.stderr


def test_failed_save_keeps_the_previous_backup(one: Cluster, tmp_path: Path) -> None:
    path = tmp_path / "backup.db"
    path.write_bytes(b"the last one")
    for more, code, told in (
        (("--user=root:wrong",), 1, "authentication failed"),
        ((), 1, "user name is empty"),
        (("--endpoints=",), 64, "is empty"),
    ):
        done = run("save", path, "--endpoints", one.members[0].endpoint, *more)
        assert done.returncode == code and told in done.stderr, done.stderr
        assert path.read_bytes() == b"the last one" and len(list(tmp_path.iterdir())) == 1


def test_save_with_the_stop_writes_flag_refuses_a_stale_snapshot(
    one: Cluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    """A member without quorum may return a snapshot that lacks the latest writes."""
    client, old, path = Client(one.members[0]).log_in("root"), tmp_path / "old.db", tmp_path / "last.db"
    flags = ["--user=root:pw", "--endpoints", one.members[0].endpoint]
    assert run("save", old, *flags).returncode == 0
    client.kv.Put(rpc_pb2.PutRequest(key=b"k"))
    monkeypatch.setattr(
        save, "fetch", lambda _remote, part, _alone, _progress: copyfile(old, part) and save.Origin("", 1, True)
    )
    assert save.save_main([str(path), "--stop-writes", *flags]) == 1
    assert "list another member first" in capsys.readouterr().err
    assert list(tmp_path.iterdir()) == [old]
    client.kv.Put(rpc_pb2.PutRequest(key=b"k"))


def test_stop_writes_flag_leaves_writes_blocked_only_after_a_successful_save(one: Cluster, tmp_path: Path) -> None:
    """A later failed save does not unblock writes."""
    client = Client(one.members[0]).log_in("root")
    save = ("--stop-writes", "--user=root:pw", "--endpoints", one.members[0].endpoint)
    missing = tmp_path / "no folder" / "backup.db"
    missing.parent.write_text("")
    assert run("save", missing, *save).returncode == 70
    client.kv.Put(rpc_pb2.PutRequest(key=b"k"))
    assert run("save", tmp_path / "last.db", *save).returncode == 0
    assert run("save", missing, *save).returncode == 70
    with pytest.raises(grpc.RpcError, match="corrupt cluster"):
        client.kv.Put(rpc_pb2.PutRequest(key=b"k"))


def test_saving_to_s3_requires_only_upload_permission(one: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    def denied(*_: object) -> None:
        raise StorageError("access was denied")

    uploaded = []
    monkeypatch.setattr(S3Storage, "__init__", lambda *_: None)
    monkeypatch.setattr(S3Storage, "put", lambda _self, name, *_: uploaded.append(name))
    for method in ("get", "find", "list", "delete"):
        monkeypatch.setattr(S3Storage, method, denied)
    assert save.save_main(["s3://bucket/backup.db", "--endpoints", one.members[0].endpoint, "--user=root:pw"]) == 0
    assert uploaded == ["backup.db"]


def test_save_from_a_member_without_quorum_prints_a_warning(tmp_path: Path) -> None:
    with cluster(tmp_path, 2, "adr") as two:
        one, other = two.members
        other.kill()
        wait_until("loss", lambda: not Client(one).maintenance.Status(rpc_pb2.StatusRequest()).leader)
        endpoints, result = f"{one.endpoint},{other.endpoint}", tmp_path / "result"
        done = run("save", tmp_path / "backup.db", "--endpoints", endpoints, "--result-file", result)
    assert done.returncode == 0 and "newer writes may be missing" in done.stderr, done.stderr
    assert json.loads(result.read_text())["quorum"] is False


def test_save_prefers_a_member_with_quorum(one: Cluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    asked = []

    def fetch(_remote: object, part: Path, alone: bool, _progress: object) -> save.Origin:
        asked.append(alone)
        if len(asked) == 1:
            raise save.NoQuorumError
        copyfile(old, part)
        return save.Origin(endpoint, 1, not alone)

    old, endpoint = tmp_path / "old.db", one.members[0].endpoint
    assert run("save", old, "--user=root:pw", "--endpoints", endpoint).returncode == 0
    monkeypatch.setattr(save, "fetch", fetch)
    assert save.save_main([str(tmp_path / "new.db"), "--endpoints", f"{endpoint},{endpoint}"]) == 0
    assert asked == [False, False]


def test_save_with_verify_writes_a_summary_to_the_result_file(one: Cluster, tmp_path: Path) -> None:
    path, result = tmp_path / "new" / "folder" / "backup.db", tmp_path / "result"
    flags = ["--endpoints", one.members[0].endpoint, "--user=root:pw"]
    done = run("save", path, "--verify", "--result-file", result, *flags)
    assert done.returncode == 0, done.stderr
    told = json.loads(result.read_text())
    assert told["keys"] >= 5
    assert told == {"bytes": path.stat().st_size, "quorum": True, **json.loads(run("verify", path, "--json").stdout)}
    assert list(path.parent.iterdir()) == [path]


def test_snapshot_that_fails_verification_is_not_stored(
    one: Cluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    def refuse(_source: object) -> None:
        raise StoreCorrupt("a record is in the wrong place")

    monkeypatch.setattr("raftkv_node.backup.verify.verify", refuse)
    flags = ["--verify", "--user=root:pw", "--endpoints", one.members[0].endpoint]
    assert save.save_main([str(tmp_path / "backup.db"), *flags]) == Kind.CHANGED.value
    assert "its data cannot be restored" in capsys.readouterr().err
    assert not list(tmp_path.iterdir())


def test_delete_removes_a_backup_and_its_partial_download_but_refuses_other_files(tmp_path: Path) -> None:
    path, key = tmp_path / "backup.db", tmp_path / "key"
    for one in (path, path.with_name("backup.db.part"), key):
        one.write_text("x")
    assert run("delete", path).returncode == 0 and run("delete", path).returncode == 0
    refused = run("delete", key)
    assert refused.returncode == 64 and "name must end in .db" in refused.stderr
    assert list(tmp_path.iterdir()) == [key]


def test_deleting_snapshots_requires_no_permission_to_read_or_list_them(tmp_path: Path) -> None:
    for name in ("a.db", "a.db.incomplete", "b.db"):
        (tmp_path / name).touch()
    with patch.object(DirectoryStorage, "find", side_effect=StorageError("access was denied")):
        assert delete_main([str(tmp_path / "a.db"), str(tmp_path / "b.db")]) == 0
    assert list(tmp_path.iterdir()) == []


def test_save_does_not_overwrite_its_encryption_key_file(
    one: Cluster, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    path, link = tmp_path / "key", tmp_path / "link"
    key_file(path, new_key())
    link.symlink_to(path)
    before = path.read_bytes()
    flags = [f"--encryption-key-file={link}", f"--endpoints={one.members[0].endpoint}", "--user=root:pw"]
    assert save.save_main([str(path), *flags]) == 64
    assert "is the key file" in capsys.readouterr().err and path.read_bytes() == before
