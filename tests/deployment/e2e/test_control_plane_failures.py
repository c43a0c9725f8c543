"""Clusters keep serving while the operator or API server fails, and spec changes made meanwhile are applied later."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
import time
import urllib.request
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest

from tests.deployment.e2e.host_control import EXISTING
from tests.deployment.e2e.kube import Kubectl, ScenarioError, playground, processes, wait_until
from tests.deployment.e2e.trials import DISK, Trial
from tests.support.machine import free_ports

AWAY_SECONDS = float(os.environ.get("AWAY_SECONDS", "30"))
"""The duration of an API server or operator outage. AWAY_SECONDS=600 is the long form."""
TAKEOVER_SECONDS = 120.0
"""A timeout that only detects hangs. tests/operator measures the takeover time."""
LEASE = ("raftkv-system", "raftkv-operator")
_FLAG = f"--lease={'/'.join(LEASE)}"
_OPERATOR = r"raftkv operator "
_API_SERVER = r"/kube-apiserver "

pytestmark = [pytest.mark.slow, pytest.mark.long]


@pytest.fixture(scope="module")
def led(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Kubectl]:
    """A playground whose operator holds a Lease."""
    if EXISTING is not None:
        pytest.skip("stops operators and API servers, which only a playground of its own has here")
    with playground(tmp_path_factory.mktemp("operators"), f"--operator-arg={_FLAG}") as kubectl:
        wait_until("a holder of the Lease", lambda: bool(_holder(kubectl)), 60)
        yield kubectl


@contextmanager
def _standby_operator(kubectl: Kubectl) -> Iterator[subprocess.Popen[bytes]]:
    """Runs an additional operator as a standby."""
    config, address = kubectl.folder / "state" / "operator.kubeconfig", f"127.0.0.1:{free_ports(1)[0]}"
    command = [str(Path(sys.executable).with_name("raftkv")), "operator", f"--kubeconfig={config}", _FLAG]
    process = subprocess.Popen([*command, f"--listen={address}"])

    def stands_by() -> bool:
        try:
            with urllib.request.urlopen(f"http://{address}/readyz", timeout=5) as answer:
                return b"standing by" in answer.read()
        except OSError:
            return False

    try:
        wait_until("another operator that stands by", stands_by, 60)
        yield process
    finally:
        process.terminate()
        process.wait(60)


def _holder(kubectl: Kubectl) -> str:
    lease = Kubectl(kubectl.kubeconfig, LEASE[0]).get("lease", LEASE[1])
    return str(lease["spec"].get("holderIdentity") or "")


@contextmanager
def _suspended(kubectl: Kubectl, program: str, only: int | None = None) -> Iterator[None]:
    """Suspends all processes of a binary, or only the given number of the oldest."""
    pids = sorted(processes(program, kubectl.folder))[:only]
    if not pids:
        raise ScenarioError(f"no process of {program}")
    for pid in pids:
        os.kill(pid, signal.SIGSTOP)
    try:
        yield
    finally:
        for pid in pids:
            os.kill(pid, signal.SIGCONT)


def the_active_operator_freezes(trial: Trial) -> None:
    """A standby operator takes over and finishes the work. The first operator changes nothing when it resumes."""
    before = _holder(trial.kubectl)
    with ExitStack() as frozen, _standby_operator(trial.kubectl):
        trial.scale(5)
        trial.wait("more members", lambda: len(trial.pods()) > 3)
        frozen.enter_context(_suspended(trial.kubectl, _OPERATOR, only=1))
        trial.wait("another operator", lambda: _holder(trial.kubectl) not in ("", before), TAKEOVER_SECONDS)
        trial.wait("five members", trial.matches_spec)
        frozen.close()
        after = _holder(trial.kubectl)
        trial.scale(3)
        trial.wait("three members", trial.matches_spec)
        assert _holder(trial.kubectl) == after
    trial.wait("the first one again", lambda: _holder(trial.kubectl) == before)


def the_active_operator_is_killed_and_a_standby_takes_over(trial: Trial) -> None:
    """The killed operator does not release its Lease, and the standby finishes the work.

    The scenario kills an operator that it started itself. The playground would restart its own operator, which might
    then acquire the Lease again.
    """
    first = _holder(trial.kubectl)
    with _standby_operator(trial.kubectl) as doomed:
        with _suspended(trial.kubectl, _OPERATOR, only=1):
            trial.wait("another operator", lambda: _holder(trial.kubectl) not in ("", first), TAKEOVER_SECONDS)
        trial.scale(5)
        trial.wait("more members", lambda: len(trial.pods()) > 3)
        assert _holder(trial.kubectl) != first
        doomed.kill()
        trial.wait("the one that stood by", lambda: _holder(trial.kubectl) == first, TAKEOVER_SECONDS)
        trial.wait("five members", trial.matches_spec)
    trial.scale(3)


def the_operator_is_killed_during_an_operation(trial: Trial) -> None:
    """The playground restarts the operator, as Kubernetes would."""
    trial.scale(5)
    trial.wait("more members", lambda: len(trial.pods()) > 3)
    for pid in processes(_OPERATOR, trial.kubectl.folder):
        os.kill(pid, signal.SIGKILL)
    trial.wait("five members", trial.matches_spec)
    trial.scale(3)


def the_operator_is_down_during_pod_loss_and_scaling(trial: Trial) -> None:
    with _suspended(trial.kubectl, _OPERATOR):
        trial.kubectl.delete("pod", trial.leader())
        trial.scale(4)
        time.sleep(AWAY_SECONDS)
        trial.wait_for_writes()
    trial.wait("four members", trial.matches_spec)
    trial.scale(3)


def the_api_server_is_down(trial: Trial) -> None:
    """The outage causes no restart or replacement of a member."""
    before = trial.pods()
    with _suspended(trial.kubectl, _API_SERVER):
        end = time.monotonic() + AWAY_SECONDS
        while time.monotonic() < end:
            trial.wait_for_writes()
    trial.wait("the desired state", trial.matches_spec)
    trial.scale(4)
    trial.wait("a fourth member, by an operator that works again", trial.matches_spec)
    assert before.items() <= trial.pods().items()
    trial.scale(3)


Failure = Callable[[Trial], None]
FAILURES: tuple[Failure, ...] = (
    the_active_operator_freezes,
    the_active_operator_is_killed_and_a_standby_takes_over,
    the_operator_is_killed_during_an_operation,
    the_operator_is_down_during_pod_loss_and_scaling,
    the_api_server_is_down,
)


@pytest.mark.parametrize("failure", FAILURES, ids=lambda failure: failure.__name__)
def test_the_cluster_serves_and_converges_despite_a_control_plane_failure(failure: Failure, led: Kubectl) -> None:
    trial = Trial(led, f"led-{FAILURES.index(failure)}", logBuffer=DISK)
    with trial.under_writes():
        failure(trial)
    trial.remove()
