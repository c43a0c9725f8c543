"""Backups, schedules with an archive, and restores of clusters that require passwords or client certificates."""

from __future__ import annotations

import re
import urllib.request
from collections.abc import Callable, Iterator
from typing import Any

import pytest
from raftkv_node.pb import rpc_pb2, rpc_pb2_grpc

from tests.deployment.e2e.kube import START_SECONDS, Kubectl, service_address, wait_until
from tests.deployment.e2e.secure_clients import client_of, tls_client
from tests.deployment.e2e.trials import DISK, Trial
from tests.deployment.e2e.write_checks import check_writes
from tests.support.writer import Connect, History

pytestmark = [pytest.mark.slow, pytest.mark.long]

_CLAIM = "guarded-backups"
_METRICS_PORT = 9180
GUARDS: dict[str, dict[str, Any]] = {
    "passwords": {},
    "certificates": {"tls": {"clientCertAuth": True}, "auth": {"enabled": False}},
}


@pytest.fixture(scope="module")
def claim(kubectl: Kubectl) -> Iterator[str]:
    """A volume for backups that several hosts may use."""
    spec = {"accessModes": ["ReadWriteMany"], "resources": {"requests": {"storage": "1Gi"}}}
    kubectl.apply({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": _CLAIM}, "spec": spec})
    yield _CLAIM
    kubectl.run("delete", "pvc", _CLAIM, "--timeout=120s")


def _apply(kubectl: Kubectl, kind: str, cluster: str, **spec: Any) -> None:
    to = {"volume": {"claimName": _CLAIM, "path": "guarded"}}
    body = {"apiVersion": "raftkv.dev/v1alpha1", "kind": kind, "metadata": {"name": cluster}}
    kubectl.apply({**body, "spec": {"cluster": cluster, "to": to, **spec}})


def _archived(kubectl: Kubectl, schedule: str) -> int:
    """The newest revision in the schedule's archive, according to its metrics."""
    (pod,) = kubectl.pods(f"raftkv.dev/schedule={schedule}")
    with urllib.request.urlopen(f"http://{pod['status']['podIP']}:{_METRICS_PORT}/metrics", timeout=10) as answer:
        found = re.search(r"^raftkv_archive_revision (\S+)$", answer.read().decode(), flags=re.MULTILINE)
    return int(float(found[1])) if found else 0


def _revision(kubectl: Kubectl, name: str, connect: Connect) -> int:
    with connect(service_address(kubectl, name)) as channel:
        answer = rpc_pb2_grpc.KVStub(channel).Range(rpc_pb2.RangeRequest(key=b"x"), timeout=30)
    return int(answer.header.revision)


@pytest.mark.parametrize("guard", GUARDS)
def test_a_secured_cluster_is_backed_up_archived_and_restored(
    guard: str, kubectl: Kubectl, claim: str, new_cluster: Callable[..., Trial]
) -> None:
    """The restored cluster requires the same kinds of credentials."""
    spec = {"logBuffer": DISK, **GUARDS[guard]}
    trial = new_cluster(f"asks-{guard}", **spec)
    trial.create()

    def client(name: str) -> Connect:
        return tls_client(kubectl, name) if guard == "certificates" else client_of(kubectl, name, "root")

    with trial.under_more_writes(connect=client(trial.name)) as load:
        acknowledged = load.writer.history.acknowledged
        saved = dict(acknowledged)
        _apply(kubectl, "RaftKVBackup", trial.name)
        kubectl.run("wait", f"rkvb/{trial.name}", "--for=condition=Complete", "--timeout=180s")
        _apply(
            kubectl, "RaftKVBackupSchedule", trial.name, schedule="0 2 * * *", immediate=True, archive={"every": "1s"}
        )
        kubectl.run("wait", f"rkvbs/{trial.name}", "--for=condition=Archiving", "--timeout=180s")
        wait_until(
            "the schedule's backup", lambda: kubectl.get("rkvbs", trial.name)["status"]["backups"] == 1, START_SECONDS
        )
        archived = dict(acknowledged)
        revision = _revision(kubectl, trial.name, client(trial.name))
        wait_until("all of it in the archive", lambda: _archived(kubectl, trial.name) >= revision, START_SECONDS)
        kubectl.run("delete", "rkvbs", trial.name)
    history, place = load.writer.history, f"guarded/{trial.name}/archive-{trial.status()['clusterID']}"
    for name, source, must in (
        (f"file-{guard}", {"backup": trial.name}, saved),
        (f"log-{guard}", {"from": {"volume": {"claimName": claim, "path": place}}}, archived),
    ):
        again = new_cluster(name, replicas=1, bootstrap={"restore": source}, **spec)
        again.create()
        may = {key: value for key, value in {**history.acknowledged, **history.maybe}.items() if key not in must}
        check_writes(kubectl, name, History(must, may), client(name))
        again.remove()
