"""Helpers for clusters that are replaced by a restore from a backup, and checks of the data that clients then see."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from tests.deployment.e2e.kube import (
    START_SECONDS,
    Kubectl,
    service_address,
    settled,
    wait_until,
)
from tests.deployment.e2e.secure_clients import client_of
from tests.deployment.e2e.trials import DISK, Trial
from tests.deployment.e2e.write_checks import check_writes
from tests.support.writer import History, Writer

CLAIM = "saved"
"""The claim for the backup volume, which several hosts can use."""
_API = "raftkv.dev/v1alpha1"
_MORE_WRITES = 50


def claim_volume(kubectl: Kubectl) -> None:
    """Creates the claim for the backup volume."""
    spec = {"accessModes": ["ReadWriteMany"], "resources": {"requests": {"storage": "1Gi"}}}
    kubectl.apply({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": CLAIM}, "spec": spec})


def resource(kind: str, name: str, cluster: str, **spec: Any) -> dict[str, Any]:
    """Returns a backup or a schedule that saves a cluster to the backup volume."""
    to = {"volume": {"claimName": CLAIM, "path": "prod"}}
    return {
        "apiVersion": _API,
        "kind": kind,
        "metadata": {"name": name},
        "spec": {"cluster": cluster, "to": to, **spec},
    }


def save(kubectl: Kubectl, cluster: str) -> tuple[str, int]:
    """Takes a backup of a cluster. Returns its name and revision."""
    name = f"{cluster}-early"
    kubectl.apply(resource("RaftKVBackup", name, cluster))
    kubectl.run("wait", f"rkvb/{name}", "--for=condition=Complete", f"--timeout={START_SECONDS:.0f}s")
    return name, int(kubectl.get("rkvb", name)["status"]["revision"])


@contextmanager
def writing(trial: Trial, prefix: str = "/numbered/") -> Iterator[Writer]:
    """Runs a client that writes through the Service from before the block until after it."""
    address, connect = service_address(trial.kubectl, trial.name), client_of(trial.kubectl, trial.name)
    writer = Writer(address, prefix, threads=2, pause_seconds=0.05, connect=connect)
    writer.start()
    try:
        wait_for_more_writes(writer)
        yield writer
    finally:
        writer.stop()


def wait_for_more_writes(writer: Writer) -> None:
    """Waits until more writes are acknowledged."""
    count = writer.count()
    wait_until("acknowledged writes", lambda: writer.count() > count + _MORE_WRITES, START_SECONDS)


def wait_for_new_cluster(trial: Trial, old: str) -> None:
    """Waits until a cluster with a different ID serves under the same name, with all its members."""

    def is_there() -> bool:
        return trial.status()["clusterID"] != old and settled(trial.kubectl, trial.replicas, trial.name)

    trial.wait("another cluster", is_there)


def check_kept(trial: Trial, history: History, old: str, revision: int) -> None:
    """Checks the writes on every member after a restore.

    Each member must have the old cluster's writes up to the backup, none of its later writes, and all writes of the new
    cluster.
    """
    new = trial.status()["clusterID"]
    kept = {**history.of_cluster(old, revision), **history.of_cluster(new)}
    assert history.of_cluster(old, revision) and history.of_cluster(new)
    assert len(history.of_cluster(old)) > len(history.of_cluster(old, revision)), "no write followed the backup"
    check_writes(trial.kubectl, trial.name, History(kept, history.maybe, prefix=history.prefix))


def check_saved(trial: Trial, old: str, *histories: History) -> None:
    """Restores the last backup to a new cluster, and checks that it has every write that the old one acknowledged."""
    last = trial.status()["identity"]["lastBackup"]
    saved = Trial(
        trial.kubectl, f"{trial.name}-saved", replicas=1, logBuffer=DISK, bootstrap={"restore": {"backup": last}}
    )
    saved.create()
    try:
        for one in histories:
            history = History(one.of_cluster(old), one.maybe, prefix=one.prefix)
            check_writes(trial.kubectl, saved.name, history)
    finally:
        saved.remove()
