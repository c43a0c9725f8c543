"""`raftkv archive` with real members: divergent histories, rotated credentials, the restore drill and `/status`."""

from __future__ import annotations

import json
import shutil
import subprocess
import urllib.request
from contextlib import contextmanager
from datetime import UTC, datetime, timedelta
from pathlib import Path
from unittest.mock import Mock

import grpc
import pytest
from raftkv_node.backup.archive.cluster_client import ClusterClient, ClusterError, Snapshot
from raftkv_node.backup.restore_cli import restore_main, verify_main
from raftkv_node.backup.save import save_main
from raftkv_node.pb import admin_pb2, rpc_pb2
from raftkv_node.remote.client import Access, Remote, RemoteError

from tests.support.engine.certificates import CertificateAuthority
from tests.support.machine import free_ports
from tests.support.polling import wait_until
from tests.support.server.full_database import FLAG, overwrite
from tests.support.server.processes import RAFTKV, Cluster, cluster
from tests.support.server.users import Client

pytestmark = pytest.mark.slow


@contextmanager
def archiver(place, member, *flags):
    """Runs the command, and yields a function that returns its `/status`."""
    address = f"127.0.0.1:{free_ports(1)[0]}"
    command = [RAFTKV, "archive", place, "--endpoints", member.endpoint, "--every=0.2s", "--listen", address, *flags]

    def status():
        assert process.poll() is None
        try:
            with urllib.request.urlopen(f"http://{address}/status", timeout=30) as answer:
                return json.load(answer)
        except OSError:
            return {"revision": 0, "drill": {"last_success": None}}

    with subprocess.Popen(command) as process:
        try:
            yield status
            process.terminate()
            assert process.wait(60) == 0
        finally:
            process.kill()


def put(client, prefix, count):
    for number in range(count):
        revision = client.kv.Put(rpc_pb2.PutRequest(key=f"{prefix}{number}".encode())).header.revision
    return revision


def test_two_clusters_restored_from_one_backup_cannot_share_an_archive(tmp_path, capsys):
    backup, place = str(tmp_path / "backup.db"), str(tmp_path / "archive")
    with cluster(tmp_path, 1, "disk") as made:
        (member,) = made.members
        assert save_main([backup, "--endpoints", member.endpoint]) == 0

        def restore():
            member.kill()
            shutil.rmtree(member.data_dir)
            flags = ["--name", member.name, "--initial-advertise-peer-urls", member.peer_url]
            assert restore_main([backup, "--data-dir", str(member.data_dir), *flags]) == 0
            made.start()
            return Client(member)

        first = restore()
        with archiver(place, member) as status:
            wait_until("a snapshot", lambda: status()["revision"])
            revision = put(first, "first", 5)
            wait_until("the writes", lambda: status()["revision"] == revision)
        put(restore(), "second", 25)
        command = [RAFTKV, "archive", place, "--endpoints", member.endpoint]
        refused = subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)
    assert refused.returncode == 70 and "holds another history of this cluster id" in refused.stderr
    capsys.readouterr()
    assert verify_main([place, "--json"]) == 0
    assert json.loads(capsys.readouterr().out)["keys"] == 5


@pytest.fixture(scope="module")
def guarded(tmp_path_factory):
    """A member with auth and an admin token, and root's client."""
    folder = tmp_path_factory.mktemp("guarded")
    (folder / "token").write_text("the-token")
    with cluster(folder, 1, "disk", ("--bcrypt-cost=4", f"--admin-token-file={folder / 'token'}")) as made:
        client = Client(made.members[0])
        client.auth.UserAdd(rpc_pb2.AuthUserAddRequest(name="root", password="pw"))
        client.auth.UserGrantRole(rpc_pb2.AuthUserGrantRoleRequest(user="root", role="root"))
        client.auth.AuthEnable(rpc_pb2.AuthEnableRequest())
        yield made.members[0], folder / "token"


def test_admin_token_suffices_to_write_and_repair_an_archive_and_to_run_restore_drills(guarded, tmp_path):
    member, token = guarded
    root, place = Client(member).log_in("root"), tmp_path / "archive"
    (tmp_path / "password").write_text("outdated")
    flags = ("--token-file", token, "--user=root", "--password-file", tmp_path / "password", "--drill-every=1s")

    def drilled(revision):
        return lambda: (status()["drill"]["last_success"] or {}).get("revision") == revision

    with archiver(place, member, *flags) as status:
        root.kv.Compact(rpc_pb2.CompactionRequest(revision=put(root, "key", 3)))
        wait_until("a drill", drilled(put(root, "key", 3)))
        place.rename(tmp_path / "lost")
        revision = put(root, "key", 3)
        wait_until("a drill of the repaired archive", drilled(revision))
        wait_until("no error", lambda: status()["error"] is None)
        found = status()
    assert found["restorable"] and found["revision"] == revision and found["age_seconds"] >= 0


def test_a_changed_password_or_token_file_is_read_again(guarded, tmp_path):
    member, token = guarded
    root, secret = Client(member).log_in("root"), tmp_path / "secret"
    root.auth.UserAdd(rpc_pb2.AuthUserAddRequest(name="archiver", password="old"))
    root = root.log_in("root")
    root.auth.UserGrantRole(rpc_pb2.AuthUserGrantRoleRequest(user="archiver", role="root"))
    by_token = ClusterClient(Access("cluster", (member.endpoint,), admin_token_file=secret))
    secret.write_text("old")
    by_password = ClusterClient(Access("cluster", (member.endpoint,), user="archiver", password=secret))
    assert by_password.describe().cluster_id
    root.log_in("root").auth.UserChangePassword(rpc_pb2.AuthUserChangePasswordRequest(name="archiver", password="new"))
    for members, current in ((by_password, "new"), (by_token, token.read_text())):
        with pytest.raises(ClusterError):
            members.describe()
        secret.write_text(current)
        assert members.describe().cluster_id
        members.close()


def test_changed_certificate_files_are_read_again(tmp_path):
    for name in ("old", "new"):
        (tmp_path / name).mkdir()
    old, new = CertificateAuthority(tmp_path / "old", "old"), CertificateAuthority(tmp_path / "new", "new")
    server, client, renewed = new.pair("server"), old.pair("client"), new.pair("client")
    (member,) = Cluster(tmp_path, 1, None).members
    url = f"https://{member.endpoint}"
    member.arguments += ["--listen-client-urls", url, "--advertise-client-urls", url, "--client-cert-auth"]
    member.arguments += ["--cert-file", server.cert, "--key-file", server.key, "--trusted-ca-file", new.file]

    def connect(ca, pair):
        return ClusterClient(Access("cluster", (url,), Path(ca), Path(pair.cert), Path(pair.key)))

    def answers(members):
        try:
            return bool(members.describe().cluster_id)
        except ClusterError:
            return False

    member.start()
    try:
        probe, members = connect(new.file, renewed), connect(old.file, client)
        wait_until("the member", lambda: answers(probe))
        assert not answers(members)
        Path(client.key).unlink()  # In the middle of the rotation.
        assert not answers(members)
        for source, target in ((new.file, old.file), (renewed.cert, client.cert), (renewed.key, client.key)):
            shutil.copyfile(source, target)
        assert answers(members)
    finally:
        member.kill()


def rpc_error(code):
    error = grpc.RpcError(code.name)
    error.code = lambda: code
    return error


def scripted_remote(responses):
    """Returns a mock `Remote`, and the mock RPC that returns or raises each of `responses`."""
    rpc = Mock(side_effect=responses)
    channel = Mock(unary_unary=Mock(return_value=rpc))
    return Mock(call_once=lambda call: call(channel, [])), rpc


def test_interrupted_snapshot_download_resumes_at_the_same_offset():
    piece, errors = admin_pb2.ReadSnapshotResponse, [rpc_error(grpc.StatusCode.UNAVAILABLE)] * 4
    remote, rpc = scripted_remote([piece(number=7, data=b"ab"), *errors, piece(number=7, data=b"c", last=True)])
    with Snapshot(remote, 3) as snapshot:
        assert snapshot.read() == b"abc"
    assert [(call.args[0].number, call.args[0].offset) for call in rpc.call_args_list] == [(0, 0), *[(7, 2)] * 5]


@pytest.mark.parametrize(
    ("error", "attempts", "message"),
    [
        (rpc_error(grpc.StatusCode.UNAVAILABLE), 5, "download was interrupted"),
        (rpc_error(grpc.StatusCode.FAILED_PRECONDITION), 1, "download was interrupted"),
        (FileNotFoundError("token"), 1, "credentials cannot be read"),
    ],
)
def test_failing_snapshot_download_retries_only_transient_errors_and_closes_its_connection(error, attempts, message):
    remote, rpc = scripted_remote(error)
    with pytest.raises(ClusterError, match=message):
        Snapshot(remote, 0)
    assert rpc.call_count == attempts and remote.close.called


@pytest.mark.parametrize(
    ("field", "content"),
    [
        *((field, None) for field in ("cacert", "password", "admin_token_file")),
        ("password", b"s3cr3t\xff"),
        ("admin_token_file", b"s3cr3t\nsecond line"),
    ],
)
def test_missing_or_malformed_credential_file_is_reported_by_path_without_its_content(
    tmp_path, monkeypatch, field, content
):
    monkeypatch.setattr(grpc, "secure_channel", Mock())
    path = tmp_path / "credential"
    if content is not None:
        path.write_bytes(content)
    access = Access("the cluster", ("https://member.invalid:2379",), user="root", **{field: path})
    for call, error in ((ClusterClient(access).describe, ClusterError), (Remote(access).read_header, RemoteError)):
        with pytest.raises(error) as caught:
            call()
        assert str(path) in str(caught.value) and "s3cr3t" not in str(caught.value)


def test_a_full_cluster_that_compacts_while_the_archiver_is_down_leaves_no_gap(tmp_path, capsys):
    place, quota_bytes = str(tmp_path / "archive"), 4 << 20
    with cluster(tmp_path, 1, "disk", (f"--quota-backend-bytes={quota_bytes}", FLAG)) as made:
        (member,) = made.members
        with archiver(place, member) as status:
            wait_until("a snapshot", lambda: status()["revision"])
        first, *_, newest = overwrite(Client(member), 2 * quota_bytes)
        assert member.metric("etcd_debugging_mvcc_compact_revision") > first
        with archiver(place, member) as status:
            wait_until("the writes", lambda: status()["revision"] == newest)
    capsys.readouterr()
    assert verify_main([place, "--json", f"--to-revision={first}"]) == 0
    assert json.loads(capsys.readouterr().out)["revision"] == first


def test_the_archive_restores_a_time_whose_history_a_full_cluster_has_compacted(tmp_path, capsys):
    place, quota_bytes = str(tmp_path / "archive"), 4 << 20
    with cluster(tmp_path, 1, "disk", (f"--quota-backend-bytes={quota_bytes}", FLAG)) as made:
        (member,) = made.members
        client = Client(member)
        with archiver(place, member) as status:
            wait_until("a snapshot", lambda: status()["revision"])
            before = put(client, "early", 3)
            chosen = datetime.now(UTC) + timedelta(seconds=3)  # The log records the time once per second.
            wait_until("the chosen time", lambda: datetime.now(UTC) > chosen)
            newest = overwrite(client, 2 * quota_bytes)[-1]
            wait_until("the writes", lambda: status()["revision"] == newest)
        assert member.metric("etcd_debugging_mvcc_compact_revision") > before
    capsys.readouterr()
    assert verify_main([place, "--json", f"--to-time={chosen.isoformat()}"]) == 0
    found = json.loads(capsys.readouterr().out)
    assert (found["revision"], found["keys"]) == (before, 3)
