"""Blocked peer ports and injected containers are named in the status, and then stall the cluster (J22, J23)."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from datetime import UTC, datetime
from pathlib import Path

import pytest
from raftkv_operator.api.constants import PEER_PORT
from raftkv_operator.diagnose.blockers import STALL_AFTER
from raftkv_operator.observe.timestamps import format_time

from tests.deployment.cluster import hosts
from tests.deployment.cluster.helpers import ONE_PER_HOST, condition
from tests.deployment.cluster.injector import CONTAINER, injecting
from tests.deployment.e2e.kube import Kubectl
from tests.deployment.e2e.trials import Trial

REPORT_SECONDS = 300.0
HANG = "import signal, sys; signal.signal(signal.SIGTERM, lambda *_: sys.exit(1)); signal.pause()"


@contextmanager
def _peers_blocked(trial: Trial) -> Iterator[None]:
    """Drops the packets to each member's peer port on its host. The CNI enforces no policies."""
    with ExitStack() as rules:
        for pod in trial.kubectl.pods(f"raftkv.dev/cluster={trial.name}"):
            host = pod["spec"]["nodeName"]
            rule = ("FORWARD", "-d", pod["status"]["podIP"], "-p", "tcp", "--dport", str(PEER_PORT), "-j", "DROP")
            hosts.execute(host, "iptables", "--wait", "--insert", *rule)
            rules.callback(hosts.execute, host, "iptables", "--wait", "--delete", *rule)
        yield


def _check_stall(trial: Trial, cause: str) -> None:
    """Moves the operator's stored timer back instead of waiting for ten minutes."""
    trial.wait("the stall's timer", lambda: "blockedSince" in trial.status())
    assert condition(trial, "Stalled")["status"] == "False"
    patch = json.dumps({"status": {"blockedSince": format_time(datetime.now(UTC) - STALL_AFTER)}})
    trial.kubectl.run("patch", "rkv", trial.name, "--subresource=status", "--type=merge", "--patch", patch)

    def is_blocked() -> bool:
        stalled = condition(trial, "Stalled")
        return stalled["reason"] == "Blocked" and cause in stalled["message"]

    trial.wait("the stall", is_blocked, REPORT_SECONDS)


def test_blocked_peers_report_their_error_and_are_offered_no_recovery(
    kubectl: Kubectl, new_cluster: Callable[..., Trial]
) -> None:
    trial, error = new_cluster("peers", scheduling=ONE_PER_HOST), f":{PEER_PORT}: i/o timeout"

    def reports_the_outage() -> bool:
        status = trial.status()
        assert status.get("remedy", {}).get("action") != "Recover", trial.diagnostics()
        return "recovery" in status and error in status["message"]

    with trial.under_writes(), _peers_blocked(trial):
        trial.wait("the members' error", reports_the_outage, REPORT_SECONDS)
        _check_stall(trial, error)
        status = trial.status()
        assert status["remedy"]["action"] == "AllowTraffic" and "command" not in status["recovery"]
        assert condition(trial, "Available")["status"] == "False"
        for pod in trial.pods():
            trial.wait(f"the error in the log of {pod}", lambda pod=pod: error in kubectl.run("logs", pod))
    trial.check_no_member_replaced()


@pytest.mark.parametrize(
    ("field", "script", "cause"),
    [
        pytest.param("containers", "raise SystemExit(7)", f"sidecar {CONTAINER} exited with code 7", id="sidecar"),
        pytest.param("initContainers", HANG, f"init container {CONTAINER} has not finished", id="init"),
    ],
)
def test_an_injected_container_is_named_and_stalls_the_cluster(
    new_cluster: Callable[..., Trial], tmp_path: Path, field: str, script: str, cause: str
) -> None:
    trial = new_cluster("injected")
    with trial.under_writes():
        pod = trial.followers()[0]
        with injecting(trial.kubectl, trial.name, field, script, tmp_path):
            trial.kubectl.delete("pod", pod)
            words = (cause, f"[{CONTAINER}]", f"If pod {pod} then stays unready, delete it")
            trial.wait("the container's state", lambda: trial.status_contains(*words), REPORT_SECONDS)
            _check_stall(trial, cause)
        trial.kubectl.delete("pod", pod)
    trial.check_no_member_replaced()
