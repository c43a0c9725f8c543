"""New clusters are bootstrapped from the data of a RaftKV cluster that receives writes, and from that of an etcd."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import grpc
import pytest
from raftkv_node import __version__
from raftkv_node.pb import rpc_pb2, rpc_pb2_grpc

from tests.deployment.e2e.kube import START_SECONDS, Kubectl, cluster, service_address, settled, wait_until
from tests.deployment.e2e.load import under_load
from tests.deployment.e2e.secure_clients import tls_client
from tests.deployment.e2e.trials import DISK, Trial
from tests.deployment.e2e.write_checks import check_writes
from tests.support.machine import free_ports
from tests.support.server.etcd_process import EtcdProcess
from tests.support.writer import History

pytestmark = pytest.mark.slow

_SPACE = "elsewhere"
_CLAIM = "backups"
_USER = {"runAsNonRoot": True, "runAsUser": 65532, "runAsGroup": 65532, "fsGroup": 65532}


@pytest.fixture(scope="module")
def elsewhere(kubectl: Kubectl) -> Iterator[Kubectl]:
    """Another namespace, with a volume for backups."""
    kubectl.run("create", "namespace", _SPACE)
    inside = Kubectl(kubectl.kubeconfig, _SPACE)
    inside.apply(
        {
            "apiVersion": "v1",
            "kind": "PersistentVolumeClaim",
            "metadata": {"name": _CLAIM},
            "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}},
        }
    )
    yield inside
    kubectl.run("label", "namespace", _SPACE, "raftkv.dev/deletion-protection=disabled")
    kubectl.run("delete", "namespace", _SPACE, f"--timeout={START_SECONDS:.0f}s")


def save(inside: Kubectl, file: str, endpoint: str, root: dict[str, str] | None = None) -> None:
    """Saves a snapshot of the endpoint to the volume, as a user's pod would. ``root`` is the data of root's Secret."""
    name = f"save-{file.partition('.')[0]}"
    inside.apply({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": name}, "data": root or {}})
    flags = ["--cacert=/login/ca.crt", "--user=root", "--password-file=/login/password"] if root else []
    container = {
        "name": "save",
        "image": f"raftkv:{__version__}",
        "args": ["snapshot", "save", f"/backups/{file}", f"--endpoints={endpoint}", *flags],
        "volumeMounts": [{"name": "backups", "mountPath": "/backups"}, {"name": "login", "mountPath": "/login"}],
    }
    volumes = [
        {"name": "backups", "persistentVolumeClaim": {"claimName": _CLAIM}},
        {"name": "login", "secret": {"secretName": name}},
    ]
    spec = {"restartPolicy": "OnFailure", "securityContext": _USER, "containers": [container], "volumes": volumes}
    inside.apply({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": spec})
    wait_until(f"{name} to end", lambda: inside.get("pod", name)["status"]["phase"] == "Succeeded", START_SECONDS)
    inside.run("delete", "pod", name)  # releases a volume that attaches to only one host


def restore_spec(file: str, replicas: int) -> dict[str, Any]:
    """The spec of a cluster that is bootstrapped from a file in the volume."""
    place = {"volume": {"claimName": _CLAIM, "path": file}}
    return {
        "replicas": replicas,
        "logBuffer": DISK,
        "scheduling": {"antiAffinity": "Preferred"},
        "bootstrap": {"restore": {"from": place}},
    }


def apply(inside: Kubectl, name: str, spec: dict[str, Any]) -> None:
    kind = {"apiVersion": "raftkv.dev/v1alpha1", "kind": "RaftKVCluster"}
    inside.apply({**kind, "metadata": {"name": name}, "spec": spec})


def test_a_cluster_under_writes_is_restored_under_another_name_and_namespace(
    kubectl: Kubectl, elsewhere: Kubectl, new_cluster: Any
) -> None:
    source: Trial = new_cluster("saved", replicas=1, logBuffer=DISK)
    with source.under_writes() as load:
        acknowledged = dict(load.writer.history.acknowledged)
        root = kubectl.get("secret", "saved-user-root")["data"]
        save(elsewhere, "saved.db", f"https://saved.{kubectl.namespace}.svc:2379", root)
        apply(elsewhere, "again", restore_spec("svaed.db", 3))
        wait_until(
            "the word on a wrong path",
            lambda: "svaed.db: No such file" in cluster(elsewhere, "again")["status"]["message"],
            START_SECONDS,
        )
        apply(elsewhere, "again", restore_spec("saved.db", 3))
        wait_until("three members with the backup", lambda: settled(elsewhere, 3, "again"), 2 * START_SECONDS)
        written = {**load.writer.history.acknowledged, **load.writer.history.maybe}
    later = {key: value for key, value in written.items() if key not in acknowledged}
    check_writes(elsewhere, "again", History(acknowledged, later))
    with under_load(elsewhere, "again", prefix="/restored/"):
        pass  # app logs in with the password in the new cluster's Secret
    status = cluster(elsewhere, "again")["status"]
    assert status["clusterID"] != source.status()["clusterID"]
    assert "saved.db" in status["identity"]["origin"]


def test_a_cluster_bootstraps_from_an_etcd_snapshot(own_processes: Kubectl, elsewhere: Kubectl, tmp_path: Path) -> None:
    source = EtcdProcess("etcd", tmp_path / "etcd", *free_ports(2))
    source.arguments = ["--initial-cluster", f"etcd={source.peer_url}", "--unsafe-no-fsync"]
    keys = {f"/numbered/{number:08d}": f"value-{number}" for number in range(20)}
    source.start()
    try:
        wait_until("etcd", source.healthy, START_SECONDS)
        for key, value in keys.items():
            source.control("put", key, value)
        save(elsewhere, "etcd.db", source.endpoint)
    finally:
        source.kill()
    apply(elsewhere, "moved", restore_spec("etcd.db", 1))
    wait_until("a member with etcd's keys", lambda: settled(elsewhere, 1, "moved"), START_SECONDS)
    check_writes(elsewhere, "moved", History(keys))
    with (
        tls_client(elsewhere, "moved")(service_address(elsewhere, "moved")) as anonymous,
        pytest.raises(grpc.RpcError, match="user name is empty"),
    ):
        rpc_pb2_grpc.KVStub(anonymous).Range(rpc_pb2.RangeRequest(key=b"x"), timeout=30)
