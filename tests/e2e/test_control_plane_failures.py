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

from tests.e2e.host_control import EXISTING
from tests.e2e.kube import Kubectl, ScenarioError, playground, processes, wait_until
from tests.e2e.trials import DISK, Trial
from tests.support.machine import free_ports

AWAY_SECONDS = float(os.environ.get("AWAY_SECONDS", "30"))
"""How long API server and operator are away; AWAY_SECONDS=600 is the long form."""
TAKEOVER_SECONDS = 120.0
"""It tells "hangs" from "works" on a busy machine; tests/operator measures."""
LEASE = ("raftkv-system", "raftkv-operator")
_FLAG = f"--lease={'/'.join(LEASE)}"
_OPERATOR = r"raftkv operator "
_API_SERVER = r"raftkv_playground\.apiserver"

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
def _another(kubectl: Kubectl) -> Iterator[subprocess.Popen[bytes]]:
    """One more operator, which stands by."""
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
def _away(kubectl: Kubectl, program: str, only: int | None = None) -> Iterator[None]:
    """All processes of this program stand still, or so many of the oldest."""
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


def the_one_that_acts_freezes(trial: Trial) -> None:
    """Another one takes over and finishes its work; the first one wakes up and changes nothing."""
    before = _holder(trial.kubectl)
    with ExitStack() as frozen, _another(trial.kubectl):
        trial.scale(5)
        trial.wait("more members", lambda: len(trial.pods()) > 3)
        frozen.enter_context(_away(trial.kubectl, _OPERATOR, only=1))
        trial.wait("another operator", lambda: _holder(trial.kubectl) not in ("", before), TAKEOVER_SECONDS)
        trial.wait("five members", trial.as_wished)
        frozen.close()
        after = _holder(trial.kubectl)
        trial.scale(3)
        trial.wait("three members", trial.as_wished)
        assert _holder(trial.kubectl) == after
    trial.wait("the first one again", lambda: _holder(trial.kubectl) == before)


def the_one_that_acts_is_killed_beside_one_that_stands_by(trial: Trial) -> None:
    """It gives no Lease back, and the other one finishes its work. The one that dies is the scenario's own: the
    playground would start its operator again, which might then take the Lease itself."""
    first = _holder(trial.kubectl)
    with _another(trial.kubectl) as doomed:
        with _away(trial.kubectl, _OPERATOR, only=1):
            trial.wait("another operator", lambda: _holder(trial.kubectl) not in ("", first), TAKEOVER_SECONDS)
        trial.scale(5)
        trial.wait("more members", lambda: len(trial.pods()) > 3)
        assert _holder(trial.kubectl) != first
        doomed.kill()
        trial.wait("the one that stood by", lambda: _holder(trial.kubectl) == first, TAKEOVER_SECONDS)
        trial.wait("five members", trial.as_wished)
    trial.scale(3)


def it_is_killed_at_work(trial: Trial) -> None:
    """The playground starts it again, as Kubernetes would."""
    trial.scale(5)
    trial.wait("more members", lambda: len(trial.pods()) > 3)
    for pid in processes(_OPERATOR, trial.kubectl.folder):
        os.kill(pid, signal.SIGKILL)
    trial.wait("five members", trial.as_wished)
    trial.scale(3)


def it_is_away_while_a_pod_is_lost_and_another_size_is_wished(trial: Trial) -> None:
    with _away(trial.kubectl, _OPERATOR):
        trial.kubectl.run("delete", "pod", trial.leader())
        trial.scale(4)
        time.sleep(AWAY_SECONDS)
        trial.wait_for_writes()
    trial.wait("four members", trial.as_wished)
    trial.scale(3)


def the_api_server_is_away(trial: Trial) -> None:
    """Nobody is restarted or replaced for it."""
    before = trial.pods()
    with _away(trial.kubectl, _API_SERVER):
        end = time.monotonic() + AWAY_SECONDS
        while time.monotonic() < end:
            trial.wait_for_writes()
    trial.wait("state as wished", trial.as_wished)
    trial.scale(4)
    trial.wait("a fourth member, by an operator that works again", trial.as_wished)
    assert before.items() <= trial.pods().items()
    trial.scale(3)


Failure = Callable[[Trial], None]
FAILURES: tuple[Failure, ...] = (
    the_one_that_acts_freezes,
    the_one_that_acts_is_killed_beside_one_that_stands_by,
    it_is_killed_at_work,
    it_is_away_while_a_pod_is_lost_and_another_size_is_wished,
    the_api_server_is_away,
)


@pytest.mark.parametrize("failure", FAILURES, ids=lambda failure: failure.__name__)
def test_the_cluster_serves_and_converges_despite_a_control_plane_failure(failure: Failure, led: Kubectl) -> None:
    trial = Trial(led, f"led-{FAILURES.index(failure)}", logBuffer=DISK)
    with trial.under_writes():
        failure(trial)
    trial.remove()
