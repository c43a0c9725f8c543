"""``kubectl raftkv`` transfers leadership to a named member and replaces a named member while a client writes."""

from __future__ import annotations

import json
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import pytest

from tests.deployment.e2e.trials import DISK, Trial

pytestmark = [pytest.mark.slow, pytest.mark.long]


def _ask(trial: Trial, command: str, member: str) -> None:
    where = [f"--kubeconfig={trial.kubectl.kubeconfig}", f"--namespace={trial.kubectl.namespace}"]
    words = [str(Path(sys.executable).with_name("kubectl-raftkv")), command, trial.name, member, *where, "-o", "json"]
    done = subprocess.run(words, capture_output=True, text=True, timeout=120, check=False)
    assert done.returncode == 0, done.stderr
    assert member in json.loads(done.stdout)["outlook"]


def test_move_leader_and_replace_work_on_a_running_member(new_cluster: Callable[..., Trial]) -> None:
    trial = new_cluster("suspect", logBuffer=DISK)
    with trial.under_writes():
        pod = trial.followers()[0]
        member, others = pod.removesuffix("-0"), {name: uid for name, uid in trial.pods().items() if name != pod}
        _ask(trial, "move-leader", member)
        trial.wait("the move", lambda: trial.status()["leader"] == member)
        _ask(trial, "replace", member)
        trial.wait("the reason", lambda: "it is listed in spec.replaceMembers" in trial.events())
        trial.wait("another member", lambda: f"data-{member}" not in trial.claims() and trial.matches_spec())
        assert others.items() <= trial.pods().items(), "no other member restarts"
    assert trial.status()["identity"]["nextNumber"] == 5, "the ID left in the spec causes no second replacement"
