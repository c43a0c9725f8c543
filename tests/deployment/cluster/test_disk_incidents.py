"""The manual's procedures for full volumes and for a salvage in a pod, run with the pages' own commands."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator

import grpc
import pytest
from raftkv_node.pb import rpc_pb2, rpc_pb2_grpc

from tests.deployment.cluster import hosts
from tests.deployment.cluster.helpers import ONE_PER_HOST
from tests.deployment.cluster.setup import KUBECTL
from tests.deployment.cluster.shell import shell
from tests.deployment.e2e.host_control import real_hosts
from tests.deployment.e2e.kube import service_address, settled
from tests.deployment.e2e.secure_clients import client_of
from tests.deployment.e2e.trials import DISK, Trial
from tests.deployment.e2e.write_checks import check_writes
from tests.support import procedures

_SMALL_MIB = 192
_SMALL_PATH = "/mnt/small"


@pytest.fixture(scope="module", autouse=True)
def _small_volumes() -> Iterator[None]:
    """Gives each of four hosts one volume that can fill up. Provisioned volumes are directories without a limit."""
    with real_hosts(4):
        workers = hosts.running_workers()
        for host in workers:
            hosts.execute(host, "mkdir", "-p", _SMALL_PATH)
            hosts.execute(host, "mount", "-t", "tmpfs", "-o", f"size={_SMALL_MIB}m", "small", _SMALL_PATH)
            here = {"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "In", "values": [host]}]}
            spec = {
                "capacity": {"storage": f"{_SMALL_MIB}Mi"},
                "accessModes": ["ReadWriteOnce"],
                "storageClassName": "local",
                "local": {"path": _SMALL_PATH},
                "nodeAffinity": {"required": {"nodeSelectorTerms": [here]}},
            }
            KUBECTL.apply(
                {"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": f"small-{host}"}, "spec": spec}
            )
        try:
            yield
        finally:
            for host in workers:
                KUBECTL.run("delete", "pv", f"small-{host}", "--wait=false")
                hosts.execute(host, "sh", "-c", f"! mountpoint -q {_SMALL_PATH} || umount --lazy {_SMALL_PATH}")


def _put(trial: Trial, *pairs: tuple[bytes, bytes]) -> None:
    with client_of(trial.kubectl, trial.name)(service_address(trial.kubectl, trial.name)) as channel:
        for key, value in pairs:
            rpc_pb2_grpc.KVStub(channel).Put(rpc_pb2.PutRequest(key=key, value=value), timeout=60)


def _run(trial: Trial, command: str, placeholders: dict[str, str] | None = None) -> str:
    return shell(f"{command} --namespace={trial.kubectl.namespace}", placeholders)


def _wait_for_remedy(trial: Trial, action: str) -> None:
    trial.wait(f"the remedy {action}", lambda: trial.status().get("remedy", {}).get("action") == action)


def test_the_procedure_moves_members_off_full_volumes_that_cannot_expand(new_cluster: Callable[..., Trial]) -> None:
    grow, wait = procedures.FULL_VOLUMES.steps()
    trial = new_cluster("demo", logBuffer=DISK, scheduling=ONE_PER_HOST)
    trial.resource["spec"]["storage"]["size"] = f"{_SMALL_MIB}Mi"
    with trial.under_writes() as load:
        cluster_id, claims = trial.status()["clusterID"], set(trial.claims())
    assert all(trial.volume_of(pod).name.startswith("small-") for pod in trial.pods())
    value = os.urandom(1 << 20)
    with pytest.raises(grpc.RpcError, match="space"):
        _put(trial, *((b"/filler/%d" % index, value) for index in range(_SMALL_MIB)))
    _wait_for_remedy(trial, "GrowVolumes")
    _run(trial, grow)
    _run(trial, wait)
    trial.wait("larger volumes", lambda: trial.matches_spec() and claims.isdisjoint(trial.claims()))
    assert trial.status()["clusterID"] == cluster_id
    check_writes(trial.kubectl, trial.name, load.writer.history)
    _put(trial, (b"/filler/last", value))


def test_the_procedure_salvages_a_disk_and_its_undrained_buffer(new_cluster: Callable[..., Trial]) -> None:
    pause, stop, stopped, start, finished, report, release, restore, wait = procedures.SALVAGE.steps()
    trial, marker = new_cluster("demo", replicas=1), os.urandom(32)
    trial.create()
    _put(trial, (b"/overwritten", marker), (b"/overwritten", b"current"))
    with trial.under_more_writes() as load:
        cluster_id, host = trial.status()["clusterID"], trial.host_of("demo-1-0")
    (database,) = (hosts.VOLUMES / trial.volume_of("demo-1-0").name).rglob("data.mdb")
    trial.wait("the commit", lambda: marker in database.read_bytes())
    hosts.kill(host)
    try:
        database.write_bytes(database.read_bytes().replace(marker, bytes(len(marker))))
    finally:
        hosts.start(host)
    _wait_for_remedy(trial, "Salvage")
    assert "command" not in trial.status()["recovery"]

    for command in (pause, stop, stopped):
        _run(trial, command)
    _run(trial, start, {" | ": f" --namespace={trial.kubectl.namespace} | "})
    _run(trial, finished)
    assert "keys at revision" in _run(trial, report)
    _run(trial, release)
    _run(trial, restore, {"0372fc26fdc53975": cluster_id})
    _run(trial, wait)
    trial.wait("the new cluster", lambda: trial.status()["clusterID"] != cluster_id and settled(trial.kubectl, 1))
    check_writes(trial.kubectl, trial.name, load.writer.history)
    assert "data-demo-1" in trial.claims(), "the damaged disk is kept"
