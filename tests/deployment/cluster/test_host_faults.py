"""Faults of whole hosts on the real cluster, and measurements that require an otherwise idle cluster."""

from __future__ import annotations

import socket
import time
from collections.abc import Callable, Iterator

import pytest

from tests.deployment.cluster import hosts
from tests.deployment.cluster.helpers import ONE_PER_HOST, condition, crashed, member_hosts, plugin
from tests.deployment.cluster.setup import NAMESPACE, RELEASE, WORKERS, wait_for_operator
from tests.deployment.e2e.host_control import real_hosts
from tests.deployment.e2e.kube import METRICS_PORT, Kubectl, member_pods
from tests.deployment.e2e.trials import DISK, Trial

NewCluster = Callable[..., Trial]
_DEFAULT_TOLERATION_SECONDS = 300
"""Kubernetes evicts a pod from a dead host after this time, unless the pod sets a shorter toleration."""
_DNS_TTL_SECONDS = 30


@pytest.fixture
def kubectl() -> Iterator[Kubectl]:
    """A namespace for one test. The hosts are repaired afterwards."""
    with real_hosts(WORKERS) as inside:
        yield inside


def test_the_operator_returns_after_both_of_its_hosts_crash(kubectl: Kubectl, new_cluster: NewCluster) -> None:
    system = Kubectl(kubectl.kubeconfig, NAMESPACE)
    operators = {pod["spec"]["nodeName"] for pod in system.pods(f"app.kubernetes.io/instance={RELEASE}")}
    doomed = sorted(hosts.running_workers(), key=lambda host: host not in operators)[:2]
    trial = new_cluster("orphaned", scheduling=ONE_PER_HOST)
    with trial.under_writes(), crashed(trial, *doomed):
        crash = time.monotonic()
        trial.wait("a warning of the plugin", lambda: "stale" in plugin(kubectl, "status", trial.name).stdout.lower())
        trial.wait("a new status", lambda: trial.status()["quorum"] == "Lost", _DEFAULT_TOLERATION_SECONDS)
        print(f"the status was correct {time.monotonic() - crash:.0f} s after the crash")
        trial.wait("the recovery command", lambda: "kubectl patch" in trial.status()["recovery"]["command"])
        assert trial.status()["remedy"]["action"] == "StartMembers"
    wait_for_operator()


def test_members_on_one_host_are_reported_and_spread_by_a_restart(kubectl: Kubectl, new_cluster: NewCluster) -> None:
    first, *others = hosts.running_workers()
    kubectl.run("cordon", *others)
    trial = new_cluster("huddled", storage={"storageClassName": "standard"})
    with trial.under_writes():
        trial.wait("the warning", lambda: first in condition(trial, "VotersSpread")["message"])
        assert condition(trial, "VotersSpread")["status"] == "False"
        trial.wait("an Event", lambda: condition(trial, "VotersSpread")["message"] in trial.events())
        kubectl.run("uncordon", *others)
        assert plugin(kubectl, "restart", trial.name).returncode == 0
        trial.wait("three hosts", lambda: len(set(member_hosts(trial).values())) == 3 and trial.matches_spec())
        trial.wait("spread voters", lambda: condition(trial, "VotersSpread")["status"] == "True")


def _listens(address: str) -> bool:
    with socket.socket() as probe:
        probe.settimeout(1)
        return probe.connect_ex((address, METRICS_PORT)) == 0


def test_writes_resume_before_cached_dns_answers_expire(kubectl: Kubectl, new_cluster: NewCluster) -> None:
    trial = new_cluster("renumbered", logBuffer=DISK, consensus={})
    with trial.under_writes() as load:
        old = set(member_pods(kubectl, trial.name).values())
        kubectl.delete("pods", f"--selector=raftkv.dev/cluster={trial.name}")

        def all_run() -> bool:
            new = set(member_pods(kubectl, trial.name).values()) - old
            return len(new) == 3 and all(map(_listens, new))

        trial.wait("three new pods", all_run)
        running, count = time.monotonic(), load.writer.count()
        trial.wait("a write", lambda: load.writer.count() > count)
        waited = time.monotonic() - running
    print(f"writes resumed {waited:.1f} s after the members started")
    assert waited < _DNS_TTL_SECONDS / 3
