"""Clusters that go on with a backup in the place of another, and what clients must find there."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from tests.e2e.kube import CLIENT_PORT, START_SECONDS, Kubectl, member_pods, settled, wait_until
from tests.e2e.trials import DISK, Trial
from tests.e2e.writer import History, Writer, check_writes

CLAIM = "saved"
"""Of the volume for backups, which several hosts may use."""
_API = "raftkv.dev/v1alpha1"
_MORE_WRITES = 50


def claim_volume(kubectl: Kubectl) -> None:
    """Makes it."""
    spec = {"accessModes": ["ReadWriteMany"], "resources": {"requests": {"storage": "1Gi"}}}
    kubectl.apply({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": CLAIM}, "spec": spec})


def resource(kind: str, name: str, cluster: str, **spec: Any) -> dict[str, Any]:
    """A backup or a schedule of a cluster, to that volume."""
    to = {"volume": {"claimName": CLAIM, "path": "prod"}}
    return {
        "apiVersion": _API,
        "kind": kind,
        "metadata": {"name": name},
        "spec": {"cluster": cluster, "to": to, **spec},
    }


def save(kubectl: Kubectl, cluster: str) -> tuple[str, int]:
    """A backup of a cluster: its name and revision."""
    name = f"{cluster}-early"
    kubectl.apply(resource("RaftKVBackup", name, cluster))
    kubectl.run("wait", f"rkvb/{name}", "--for=condition=Complete", f"--timeout={START_SECONDS:.0f}s")
    return name, int(kubectl.get("rkvb", name)["status"]["revision"])


@contextmanager
def writing(trial: Trial, prefix: str = "/numbered/") -> Iterator[Writer]:
    """A client that writes through the Service, from before to behind what is done."""
    service = trial.kubectl.get("service", trial.name)["spec"]["clusterIP"]
    writer = Writer(f"{service}:{CLIENT_PORT}", prefix, threads=2, pause_seconds=0.05)
    writer.start()
    try:
        wait_for_more(writer)
        yield writer
    finally:
        writer.stop()


def wait_for_more(writer: Writer) -> None:
    """Until more writes are acknowledged."""
    count = writer.count()
    wait_until("acknowledged writes", lambda: writer.count() > count + _MORE_WRITES, START_SECONDS)


def wait_for_another(trial: Trial, old: str) -> None:
    """Until another cluster serves under the name, with all members."""

    def is_there() -> bool:
        return trial.status()["clusterID"] != old and settled(trial.kubectl, trial.replicas, trial.name)

    trial.wait("another cluster", is_there)


def check_kept(trial: Trial, history: History, old: str, revision: int) -> None:
    """Every member has what the old cluster had acknowledged up to the backup, nothing that was acknowledged later, and
    all that the new one has."""
    new = trial.status()["clusterID"]
    kept = {**history.of_cluster(old, revision), **history.of_cluster(new)}
    assert history.of_cluster(old, revision) and history.of_cluster(new)
    assert len(history.of_cluster(old)) > len(history.of_cluster(old, revision)), "nothing was to be given up"
    check_writes(member_pods(trial.kubectl, trial.name), History(kept, history.maybe, prefix=history.prefix))


def check_saved(trial: Trial, old: str, *histories: History) -> None:
    """The last backup has every write that the old cluster has acknowledged: a cluster is made of it."""
    last = trial.status()["identity"]["lastBackup"]
    saved = Trial(
        trial.kubectl, f"{trial.name}-saved", replicas=1, logBuffer=DISK, bootstrap={"restore": {"backup": last}}
    )
    saved.found()
    try:
        for one in histories:
            history = History(one.of_cluster(old), one.maybe, prefix=one.prefix)
            check_writes(member_pods(trial.kubectl, saved.name), history)
    finally:
        saved.remove()
