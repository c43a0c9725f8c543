"""python-etcd3 logs in only once, and keeps working on a cluster that the operator restarts and repairs."""

from __future__ import annotations

import itertools
import os
import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path

import pytest

from tests.deployment.e2e.kube import Kubectl, service_address
from tests.deployment.e2e.secure_clients import secret_data
from tests.deployment.e2e.trials import DISK, Trial
from tests.interop.applications.libraries import PROBES, probe
from tests.interop.applications.suites import ETCD3
from tests.support.client.clusters import write_binding
from tests.support.polling import wait_until

pytestmark = [pytest.mark.slow, pytest.mark.long]
IDLE_SECONDS = float(os.environ.get("IDLE_SECONDS") or 600)


def test_one_login_lasts_through_a_rolling_restart_a_replacement_and_an_idle_period(
    kubectl: Kubectl, new_cluster: Callable[..., Trial], tmp_path: Path
) -> None:
    ETCD3.prepare()
    trial = new_cluster("one-login", logBuffer=DISK)
    trial.create()
    files = {key: value.decode() for key, value in secret_data(kubectl, f"{trial.name}-user-app").items()}
    # This process cannot resolve the Service's name, so it dials the address and verifies the name.
    secret = write_binding(tmp_path, **files | {"host": service_address(kubectl, trial.name).partition(":")[0]})
    steps = itertools.count()

    def plugin(command: str, *arguments: str) -> None:
        where = [f"--kubeconfig={kubectl.kubeconfig}", f"--namespace={kubectl.namespace}"]
        words = [Path(sys.executable).with_name("kubectl-raftkv"), command, trial.name, *arguments, *where]
        subprocess.run(words, timeout=120, check=True)

    with probe(
        ETCD3.python, PROBES / "use_etcd3.py", secret, f"grpc.ssl_target_name_override={files['host']}"
    ) as check:

        def works() -> bool:
            """The library retries nothing, so a call fails if its member stops."""
            return wait_until("python-etcd3", lambda: check(next(steps)) is None, retry_on=(AssertionError,))

        assert works()
        pods = set(trial.pods().values())
        plugin("restart")
        trial.wait("new pods", lambda: works() and pods.isdisjoint(trial.pods().values()) and trial.matches_spec())
        member = trial.leader().removesuffix("-0")
        plugin("replace", member)
        trial.wait("a new member", lambda: works() and f"data-{member}" not in trial.claims() and trial.matches_spec())
        assert works()
        time.sleep(IDLE_SECONDS)
        check(next(steps))
