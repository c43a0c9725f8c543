"""Backups as custom resources, taken while a client writes and the cluster grows, and restored."""

from __future__ import annotations

import json
import socket
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from copy import copy
from pathlib import Path
from typing import Any

import grpc
import pytest
from raftkv_node.pb import rpc_pb2, rpc_pb2_grpc

from tests.deployment.e2e.host_control import FOREIGN
from tests.deployment.e2e.kube import CLIENT_PORT, NAME, Kubectl, member_pods, settled, wait_until
from tests.deployment.e2e.load import under_load
from tests.deployment.e2e.secure_clients import client_of, logged_in, secret_data
from tests.deployment.e2e.write_checks import missing_writes
from tests.support.writer import Connect, History, insecure_channel

_SECONDS = 180.0
_RAFTKV = str(Path(sys.executable).with_name("raftkv"))
_CLAIM = "backups"

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(FOREIGN, reason="reads the volume, which is not on this machine"),
]


def _resource(kind: str, name: str, **spec: Any) -> dict[str, Any]:
    to = {"volume": {"claimName": _CLAIM, "path": "prod"}}
    return {
        "apiVersion": "raftkv.dev/v1alpha1",
        "kind": kind,
        "metadata": {"name": name},
        "spec": {"cluster": NAME, "to": to, **spec},
    }


@pytest.fixture(scope="module")
def cluster_with_claim(live_cluster: Kubectl) -> Iterator[Kubectl]:
    """The shared cluster with a claim for backups. Later tests find the cluster unchanged."""
    live_cluster.apply(
        {
            "apiVersion": "v1",
            "kind": "PersistentVolumeClaim",
            "metadata": {"name": _CLAIM},
            "spec": {"accessModes": ["ReadWriteMany"], "resources": {"requests": {"storage": "1Gi"}}},
        }
    )
    yield live_cluster
    live_cluster.run("scale", "rkv", NAME, "--replicas=3")
    wait_until("three members again", lambda: settled(live_cluster, 3), _SECONDS)


def _files(kubectl: Kubectl) -> list[Path]:
    """Returns the files in the backup volume."""
    return sorted(path for path in (kubectl.folder / "state" / "volumes").glob(f"*/prod/{NAME}/*") if path.is_file())


def _raftkv(*words: str | Path) -> str:
    done = subprocess.run([_RAFTKV, *map(str, words)], capture_output=True, text=True, timeout=120, check=False)
    assert done.returncode == 0, done.stderr
    return done.stdout


@contextmanager
def _restored(file: Path, folder: Path, connect: Connect) -> Iterator[str]:
    """Restores a backup to a single-member cluster and yields its address."""
    with socket.create_server(("127.0.0.1", 0)) as one, socket.create_server(("127.0.0.1", 0)) as other:
        client, peer = (f"http://127.0.0.1:{given.getsockname()[1]}" for given in (one, other))
    flags = [
        "--name=back",
        f"--data-dir={folder}",
        f"--initial-advertise-peer-urls={peer}",
        f"--initial-cluster=back={peer}",
    ]
    _raftkv("snapshot", "restore", file, *flags)
    listen = [f"--listen-client-urls={client}", f"--advertise-client-urls={client}", f"--listen-peer-urls={peer}"]
    with (folder.parent / "log").open("w") as log:
        node = subprocess.Popen(
            [_RAFTKV, "node", *flags, *listen, "--minimum-durability=process"], stdout=log, stderr=log
        )
    try:
        address = client.removeprefix("http://")
        wait_until("the restored cluster", lambda: _answers(address, connect), 60)
        yield address
    finally:
        node.terminate()
        node.wait(30)


def _answers(address: str, connect: Connect) -> bool:
    try:
        with connect(address) as channel:
            rpc_pb2_grpc.KVStub(channel).Range(rpc_pb2.RangeRequest(key=b"x"), timeout=2)
    except grpc.RpcError:
        return False
    return True


def test_a_backup_during_scale_out_contains_all_earlier_acknowledged_writes(
    cluster_with_claim: Kubectl, tmp_path: Path
) -> None:
    kubectl = cluster_with_claim
    with under_load(kubectl, NAME) as load:
        kubectl.run("scale", "rkv", NAME, "--replicas=5")
        before = History(copy(load.writer.history.acknowledged))
        kubectl.apply(_resource("RaftKVBackup", "growing", deletionPolicy="Delete"))
        kubectl.run("wait", "rkvb/growing", "--for=condition=Complete", "--timeout=180s")
        status = kubectl.get("rkvb", "growing")["status"]
        wait_until("five members", lambda: settled(kubectl, 5), _SECONDS)
    history = load.writer.history
    file, owner_record = _files(kubectl)
    assert owner_record.name == f"{file.name}.owner.json"
    assert status["place"] == f"{_CLAIM}:prod/{NAME}/{file.name}"
    assert status["sizeBytes"] == file.stat().st_size and status["keys"] >= len(before.acknowledged)
    # The file's contents match a member's data at that revision.
    told = json.loads(_raftkv("snapshot", "verify", file, "--json"))
    host = next(iter(member_pods(kubectl).values()))
    with client_of(kubectl, NAME, "root")(f"{host}:{CLIENT_PORT}") as channel:
        request = rpc_pb2.HashKVRequest(revision=status["revision"])
        assert rpc_pb2_grpc.MaintenanceStub(channel).HashKV(request, timeout=30).hash == told["hash"]
    before.maybe = {**history.acknowledged, **history.maybe}
    # The backup contains the cluster's users and their passwords.
    app = logged_in(insecure_channel, "app", secret_data(kubectl, f"{NAME}-user-app")["password"].decode())
    with _restored(file, tmp_path / "member", app) as address:
        assert missing_writes(address, before, serializable=False, connect=app) == []
    assert not kubectl.pods("raftkv.dev/backup=growing"), "the backup pod is deleted"
    kubectl.run("delete", "rkvb", "growing", "--timeout=120s")
    assert not _files(kubectl), "the file is deleted with the backup"


def test_a_schedule_creates_an_immediate_backup_and_an_archive(cluster_with_claim: Kubectl) -> None:
    kubectl = cluster_with_claim
    schedule = {"schedule": "0 2 * * *", "immediate": True, "archive": {"every": "1s"}}

    def status() -> dict[str, Any]:
        found: dict[str, Any] = kubectl.get("rkvbs", "nightly")["status"]
        return found

    with under_load(kubectl, NAME, prefix="/scheduled/"):
        kubectl.apply(_resource("RaftKVBackupSchedule", "nightly", **schedule))
        wait_until("the first backup", lambda: status()["backups"] == 1, _SECONDS)
        kubectl.run("wait", "rkvbs/nightly", "--for=condition=Archiving", "--timeout=180s")
        (archive,) = (kubectl.folder / "state" / "volumes").glob(f"*/prod/{NAME}/archive-*")
        wait_until("an archive", lambda: "can be restored" in _raftkv("archive", "status", archive), _SECONDS)
    name = status()["lastBackup"]
    kubectl.run("delete", "rkvbs", "nightly")
    assert kubectl.get("rkvb", name)["status"]["phase"] == "Completed", "backups outlive their schedule"
    kubectl.run("delete", "rkvb", name)
    assert [file.suffix for file in _files(kubectl)] == [".db", ".json"], "by default, a file outlives its backup"
