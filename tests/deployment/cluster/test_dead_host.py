"""A host that stays dead while its Node remains, as on bare metal."""

from __future__ import annotations

import json
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

import pytest

from tests.chart.helm import CHART, helm
from tests.deployment.cluster import hosts, setup
from tests.deployment.cluster.helpers import ONE_PER_HOST, conditions, member_hosts, plugin
from tests.deployment.cluster.setup import NAMESPACE, RELEASE, WORKERS
from tests.deployment.e2e.host_control import pod_processes, real_hosts
from tests.deployment.e2e.kube import Kubectl
from tests.deployment.e2e.restore_checks import CLAIM, claim_volume, resource
from tests.deployment.e2e.trials import Trial

_ARCHIVERS = "app.kubernetes.io/name=raftkv-archive"
_OPERATORS = f"app.kubernetes.io/instance={RELEASE}"
_LEAVE_SECONDS = 90
"""Kubernetes takes up to 55 seconds to notice a dead host. The rest is for starting a pod."""


@pytest.fixture
def kubectl() -> Iterator[Kubectl]:
    """A namespace, and a spare host for the replacement member."""
    with real_hosts(WORKERS + 1) as inside:
        yield inside


@contextmanager
def _silent(host: str) -> Iterator[None]:
    """Drops all of a host's packets. To the other hosts it has lost power, but it returns with all its processes."""
    with ExitStack() as rules:
        for chain, direction in (("INPUT", "-i"), ("OUTPUT", "-o"), ("FORWARD", "-i"), ("FORWARD", "-o")):
            rule = (chain, direction, "eth0", "-j", "DROP")
            hosts.execute(host, "iptables", "--wait", "--insert", *rule)
            rules.callback(hosts.execute, host, "iptables", "--wait", "--delete", *rule)
        yield


@contextmanager
def _cordoned(kubectl: Kubectl, *nodes: str) -> Iterator[None]:
    kubectl.run("cordon", *nodes)
    yield
    kubectl.run("uncordon", *nodes)


def _running_on(pods: list[dict[str, Any]]) -> dict[str, str]:
    """Returns the host of each pod that runs and is not being deleted."""
    live = (pod for pod in pods if pod["status"]["phase"] == "Running" and "deletionTimestamp" not in pod["metadata"])
    return {pod["metadata"]["name"]: pod["spec"]["nodeName"] for pod in live}


def _active_operator(system: Kubectl) -> str:
    """Returns the name of the running pod that holds the Lease, or an empty string."""
    holder = system.get("lease", RELEASE)["spec"]["holderIdentity"]
    return next((name for name in _running_on(system.pods(_OPERATORS)) if name in holder), "")


def _raftkv(*arguments: str) -> str:
    command = [str(Path(sys.executable).with_name("raftkv")), *arguments]
    return subprocess.run(command, stdout=subprocess.PIPE, text=True, check=True).stdout


def _check_archive(trial: Trial, first_revision: int, last_revision: int) -> None:
    """Checks that one chain has all these revisions, and that it can be replayed."""
    volume = hosts.VOLUMES / trial.kubectl.get("pvc", CLAIM)["spec"]["volumeName"]
    (archive,) = map(str, volume.glob(f"prod/{trial.name}/archive-*"))

    def ranges() -> list[dict[str, int]]:
        return list(json.loads(_raftkv("archive", "status", archive, "--json"))["restorable"])

    trial.wait("the last write in the archive", lambda: ranges()[-1]["last_revision"] >= last_revision, 60)
    (only,) = ranges()
    assert only["first_revision"] <= first_revision
    _raftkv("snapshot", "verify", archive, f"--to-revision={last_revision}")


def _upgrade_operator(trial: Trial, system: Kubectl) -> None:
    old = set(_running_on(system.pods(_OPERATORS)))
    options = (f"--namespace={NAMESPACE}", "--reset-then-reuse-values", "--set=podAnnotations.upgraded=yes")
    helm("upgrade", RELEASE, str(CHART), *options, kubeconfig=system.kubeconfig)
    setup.wait_for_operator()
    trial.wait("an upgraded operator to be active", lambda: _active_operator(system) not in {"", *old}, 60)


def _drain(trial: Trial, host: str) -> None:
    trial.kubectl.run("drain", host, "--ignore-daemonsets", "--delete-emptydir-data", "--timeout=120s")
    trial.kubectl.run("uncordon", host)
    trial.wait("the drained member", lambda: host in member_hosts(trial).values() and _all_ready(trial))


def _restart(trial: Trial) -> None:
    old = set(trial.pods().values())
    assert plugin(trial.kubectl, "restart", trial.name).returncode == 0
    trial.wait("the rolling restart", lambda: old.isdisjoint(trial.pods().values()) and _all_ready(trial))


def _all_ready(trial: Trial) -> bool:
    """Returns whether the pods are ready too, because the status can be older than they are."""
    pods = trial.kubectl.pods(f"raftkv.dev/cluster={trial.name}")
    ready = [conditions(pod)["Ready"]["status"] for pod in pods] == ["True"] * trial.replicas
    return ready and trial.status()["phase"] == "Running" and trial.matches_spec()


def test_a_dead_host_with_a_member_the_operator_and_the_archiver_needs_no_command(
    kubectl: Kubectl, new_cluster: Callable[..., Trial]
) -> None:
    system = Kubectl(kubectl.kubeconfig, NAMESPACE)
    trial = new_cluster("bereft", scheduling=ONE_PER_HOST, nodeLossPolicy={"replaceAfter": "1m"})
    trial.wait("an active operator", lambda: bool(_active_operator(system)))
    dead = _running_on(system.pods(_OPERATORS))[_active_operator(system)]
    spare, *others = (host for host in hosts.running_workers() if host != dead)
    with _cordoned(kubectl, spare):
        trial.create()
    claim_volume(kubectl)
    with _cordoned(kubectl, spare, *others):
        kubectl.apply(resource("RaftKVBackupSchedule", "log", trial.name, archive={}))
        trial.wait("the archive", lambda: conditions(kubectl.get("rkvbs", "log"))["Archiving"]["status"] == "True")
    (lost,) = (pod for pod, host in member_hosts(trial).items() if host == dead)
    processes = [Path(f"/proc/{pid}") for pid in pod_processes(kubectl, lost, "raftkv node ")]
    assert processes

    def archiver_hosts() -> set[str]:
        return set(_running_on(kubectl.pods(_ARCHIVERS)).values())

    def report(event: str) -> None:
        print(f"{time.monotonic() - began:4.0f} s: {event}", flush=True)

    assert archiver_hosts() == {dead} == {_running_on(system.pods(_OPERATORS))[_active_operator(system)]}
    with trial.under_more_writes() as load:
        with _silent(dead):
            began = time.monotonic()
            trial.wait("another archiver", lambda: bool(archiver_hosts() - {dead}), _LEAVE_SECONDS)
            report("the archiver runs on another host")
            trial.wait_for_writes()
            trial.wait("the replacement", lambda: lost not in member_hosts(trial) and _all_ready(trial))
            report("the cluster is Ready")
            assert "PodDeletionForced" in trial.events()
            stuck = system.pods(_OPERATORS) + kubectl.pods(_ARCHIVERS)
            assert sum(pod["spec"].get("nodeName") == dead for pod in stuck) >= 2
            _upgrade_operator(trial, system)
            report("the operator is upgraded")
            _drain(trial, others[0])
            report("a host was drained")
            _restart(trial)
            report("the members have restarted")
        disks = trial.claims()
        trial.wait("the removed member to stop", lambda: not any(process.exists() for process in processes))
        trial.wait("the old archiver to stop", lambda: len(kubectl.pods(_ARCHIVERS)) == 1)
        report("the host is back, and has stopped its old pods")
    assert trial.claims() == disks
    revisions = [revision for _, revision in load.writer.history.served.values()]
    _check_archive(trial, min(revisions), max(revisions))
