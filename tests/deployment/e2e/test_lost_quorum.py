"""After a permanent loss of quorum, a user recovers the cluster with the procedure in its status."""

from __future__ import annotations

import shlex
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from raftkv_node.pb import rpc_pb2, rpc_pb2_grpc

from tests.deployment.e2e.host_control import FOREIGN, own_hosts, switch_off, switch_on
from tests.deployment.e2e.kube import CLIENT_PORT, Kubectl, member_pods, settled, wait_until
from tests.deployment.e2e.load import under_load
from tests.deployment.e2e.restore_checks import (
    check_kept,
    claim_volume,
    save,
    wait_for_more_writes,
    wait_for_new_cluster,
    writing,
)
from tests.deployment.e2e.secure_clients import client_of
from tests.deployment.e2e.timeouts import NODE_GRACE_SECONDS
from tests.deployment.e2e.trials import DISK, Trial
from tests.deployment.e2e.watch_checks import first_response_after_resume
from tests.deployment.e2e.write_checks import check_writes
from tests.support.writer import History

pytestmark = [pytest.mark.slow, pytest.mark.long]

HOSTS = 6


@pytest.fixture(scope="module")
def hosts(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Kubectl]:
    """A cluster with spare hosts that can be powered off and on."""
    if FOREIGN:
        pytest.skip("needs hosts whose power can be switched")
    with own_hosts(tmp_path_factory.mktemp("playground"), HOSTS, f"--node-grace={NODE_GRACE_SECONDS}") as kubectl:
        kubectl.run("label", "node", "--all", "for-lost=yes")
        yield kubectl


def revision_of(trial: Trial, address: str) -> int:
    """Returns a member's local revision."""
    with client_of(trial.kubectl, trial.name)(f"{address}:{CLIENT_PORT}") as channel:
        request = rpc_pb2.RangeRequest(key=b"x", serializable=True)
        return int(rpc_pb2_grpc.KVStub(channel).Range(request, timeout=10).header.revision)


def written(trial: Trial) -> History:
    """Writes some keys, and returns the history once no write is in flight."""
    with writing(trial) as writer:
        wait_for_more_writes(writer)
    return writer.history


def test_a_cluster_is_recovered_from_one_surviving_member(hosts: Kubectl) -> None:
    trial = Trial(hosts, "lost", "for-lost")
    hosts.apply(trial.resource)
    trial.wait("members", trial.matches_spec)
    history = written(trial)
    pods = member_pods(hosts, "lost")
    newest = max(revision_of(trial, one) for one in pods.values())
    wait_until("equal revisions", lambda: all(revision_of(trial, one) == newest for one in pods.values()), 60)
    old = trial.status()["clusterID"]
    off = [trial.host_of(f"lost-{number}-0") for number in (1, 2)]
    for host in off:
        switch_off(hosts, host)
    trial.wait("the way back", lambda: "command" in trial.status()["recovery"])
    found = trial.status()["recovery"]
    assert (found["clusterID"], found["member"]) == (old, "lost-3"), found
    assert found["members"][2]["revision"] == newest, found
    program, *words = shlex.split(found["command"])
    assert program == "kubectl"
    hosts.everywhere(*words)
    trial.wait("the question for hosts", lambda: trial.status_contains("add it to spec.recovery.switchedOff"))
    assert trial.status()["clusterID"] == old
    trial.patch({"recovery": {"switchedOff": off}})
    trial.wait("a new cluster of three", lambda: trial.status()["clusterID"] != old and settled(hosts, 3, "lost"))
    pods = member_pods(hosts, "lost")
    assert set(pods) == {"lost-3-0", "lost-4-0", "lost-5-0"}
    check_writes(hosts, "lost", history)
    assert revision_of(trial, pods["lost-3-0"]) > newest + 1_000_000
    told = first_response_after_resume(hosts, "lost", newest + 1)
    assert told.canceled and told.compact_revision > newest, "the resumed watch must be cancelled"
    with under_load(hosts, "lost"):
        for host in off:
            switch_on(hosts, host)
        wait_until("hosts that are back", lambda: all(_is_ready(hosts, host) for host in off), 10 * NODE_GRACE_SECONDS)
    assert set(member_pods(hosts, "lost")) == set(pods), "no member of the old cluster runs"
    assert len(trial.claims()) == 5, "all disks are kept"
    assert settled(hosts, 3, "lost")
    trial.remove()
    assert set(trial.claims()) == {"data-lost-1", "data-lost-2"}, "the lost members' disks are retained"


def test_a_cluster_is_recovered_from_a_backup_while_clients_write(hosts: Kubectl) -> None:
    """Clients fail while there is no quorum, and then reconnect automatically."""
    trial = Trial(hosts, "destroyed", "for-lost", logBuffer=DISK)
    hosts.apply(trial.resource)
    trial.wait("members", trial.matches_spec)
    claim_volume(hosts)
    old, disks = trial.status()["clusterID"], trial.claims()
    off = [trial.host_of(f"destroyed-{number}-0") for number in (1, 2)]
    with writing(trial) as writer:
        backup, revision = save(hosts, trial.name)
        wait_for_more_writes(writer)
        for host in off:
            switch_off(hosts, host)
        trial.wait("the loss", lambda: "command" in trial.status()["recovery"])  # a prerequisite for recovery
        restore = {"restore": {"backup": backup, "bumpRevision": 1}}
        trial.patch({"bootstrap": restore, "recovery": {"clusterID": old, "switchedOff": off}})
        wait_for_new_cluster(trial, old)
        wait_for_more_writes(writer)
        history = writer.stop()
    check_kept(trial, history, old, revision)
    assert disks.items() <= trial.claims().items(), "all disks are kept"
    served = max(at for cluster, at in history.served.values() if f"{cluster:016x}" == old)
    told = first_response_after_resume(hosts, trial.name, served + 1)
    assert told.canceled and told.compact_revision > served, "the resumed watch must be cancelled"
    for host in off:
        switch_on(hosts, host)
    wait_until("hosts that are back", lambda: all(_is_ready(hosts, host) for host in off), 10 * NODE_GRACE_SECONDS)
    trial.remove()


def _is_ready(kubectl: Kubectl, host: str) -> bool:
    conditions = kubectl.get("node", host)["status"]["conditions"]
    return any(one["type"] == "Ready" and one["status"] == "True" for one in conditions)


def test_disks_copied_to_another_namespace_become_a_separate_cluster(hosts: Kubectl) -> None:
    """Mimics a Velero restore: the custom resource without its status, claims with their annotations, and volumes."""
    original = Trial(hosts, "twin", "for-lost", replicas=3, logBuffer=DISK)
    hosts.apply(original.resource)
    original.wait("members", original.matches_spec)
    history = written(original)
    original.scale(0)
    original.wait("sleep", lambda: not member_pods(hosts, "twin") and not hosts.pods("raftkv.dev/cluster=twin"))
    hosts.run("create", "namespace", "copies")
    inside = Kubectl(hosts.kubeconfig, "copies")
    for claim in hosts.get("pvc", "-l", "raftkv.dev/cluster=twin")["items"]:
        copy_disk(hosts, inside, claim)
    original.scale(3)
    copy = Trial(inside, "twin", "for-lost", replicas=3, logBuffer=DISK)
    inside.apply(copy.resource)
    refusal = f"the data folder belongs to cluster {hosts.namespace}/twin, not to copies/twin"
    copy.wait("refusal", lambda: copy.status_contains(refusal))
    copy.wait("the way on", lambda: "command" in copy.status()["recovery"])
    hosts.everywhere(*shlex.split(copy.status()["recovery"]["command"])[1:])
    copy.wait("a cluster of its own", lambda: settled(inside, 3, "twin") and bool(copy.status()["identity"]["givenUp"]))
    check_writes(inside, "twin", history)
    original.wait("the original as it was", original.matches_spec)
    check_writes(hosts, "twin", history)
    assert copy.status()["identity"]["givenUp"] == original.status()["clusterID"] != copy.status()["clusterID"]
    hosts.run("label", "namespace", inside.namespace, "raftkv.dev/deletion-protection=disabled")
    hosts.run("delete", "namespace", inside.namespace, "--wait=false")


def test_a_disk_copied_under_another_name_bootstraps_a_separate_cluster(hosts: Kubectl) -> None:
    """Follows docs/restore.md: one claim is copied with a new name and labels, and its spec requests recovery."""
    original = Trial(hosts, "first", "for-lost", logBuffer=DISK)
    original.create()
    history, old = written(original), original.status()["clusterID"]
    check_writes(hosts, "first", history)
    original.scale(0)  # cp is not atomic, so the files must not change
    original.wait("sleep", lambda: not hosts.pods("raftkv.dev/cluster=first"))
    claim = hosts.get("pvc", "data-first-3")
    claim["metadata"]["name"] = "data-second-3"
    claim["metadata"]["labels"] |= {"raftkv.dev/cluster": "second", "app.kubernetes.io/instance": "second"}
    copy_disk(hosts, hosts, claim)
    original.scale(3)
    original.wait("the original", original.matches_spec)
    copy = Trial(hosts, "second", "for-lost", logBuffer=DISK, recovery={"clusterID": old, "member": "second-3"})
    with original.under_more_writes(prefix="/meanwhile/"):
        copy.create()
        original.check_no_member_replaced()
    check_writes(hosts, "second", history)
    assert copy.status()["identity"]["givenUp"] == original.status()["clusterID"] == old != copy.status()["clusterID"]
    copy.remove()
    original.remove()


def copy_disk(hosts: Kubectl, inside: Kubectl, claim: dict[str, Any]) -> None:
    """A volume with the same files, and a claim of the same name for it."""
    volume = hosts.get("pv", claim["spec"]["volumeName"])["spec"]
    name, folder = f"copy-of-{claim['spec']['volumeName']}", hosts.folder / "state" / "volumes"
    subprocess.run(["cp", "-a", folder / claim["spec"]["volumeName"], folder / name], check=True)
    place = {"namespace": inside.namespace, "name": claim["metadata"]["name"]}
    notes = {key: text for key, text in claim["metadata"]["annotations"].items() if key.startswith("raftkv.dev/")}
    kept = {key: claim["spec"][key] for key in ("accessModes", "resources", "storageClassName") if key in claim["spec"]}
    if "csi" in volume:
        volume["csi"]["volumeHandle"] = name
    else:
        volume["local"]["path"] = str(Path(volume["local"]["path"]).with_name(name))
    inside.apply(
        {
            "apiVersion": "v1",
            "kind": "PersistentVolume",
            "metadata": {"name": name},
            "spec": {**volume, "claimRef": {"apiVersion": "v1", "kind": "PersistentVolumeClaim", **place}},
        },
        {
            "apiVersion": "v1",
            "kind": "PersistentVolumeClaim",
            "metadata": {**place, "labels": claim["metadata"]["labels"], "annotations": notes},
            "spec": {**kept, "volumeName": name},
        },
    )
