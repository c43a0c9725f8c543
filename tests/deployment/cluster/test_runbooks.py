"""The runbooks that combine kubectl with a forwarded port, run with the pages' own commands and with authentication."""

from __future__ import annotations

import re
import shlex
import shutil
import subprocess
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.deployment.cluster.helpers import condition
from tests.deployment.cluster.shell import shell
from tests.deployment.e2e.kube import Kubectl, ScenarioError
from tests.deployment.e2e.trials import DISK, Trial
from tests.support import procedures
from tests.support.store.divergence import diverge

_QUOTA_MIB = 16


class Workstation:
    """A directory with a kubeconfig whose default namespace is that of the test."""

    def __init__(self, kubectl: Kubectl, directory: Path) -> None:
        self._kubeconfig = shutil.copy(kubectl.kubeconfig, directory / "kubeconfig")
        self._prelude = [f"cd {directory}", f"export KUBECONFIG={self._kubeconfig}"]
        self.run(f"kubectl config set-context --current --namespace={kubectl.namespace}")

    def run(self, command: str, placeholders: dict[str, str] | None = None) -> str:
        return shell("; ".join([*self._prelude, re.sub(r"n\d:2379", "localhost:2379", command)]), placeholders)

    @contextmanager
    def connected_to(self, pod: str) -> Iterator[None]:
        forward, save_token, log_in = procedures.CONNECT_FROM_WORKSTATION.steps()
        self.run(save_token)
        command = shlex.split(forward.removesuffix("&").replace("demo-1-0", pod))
        with subprocess.Popen([*command, f"--kubeconfig={self._kubeconfig}"], stdout=subprocess.PIPE) as process:
            self._prelude.append(log_in.partition("#")[0])
            try:
                assert b"Forwarding from 127.0.0.1:2379" in process.stdout.readline()
                yield
            finally:
                self._prelude.pop()
                process.terminate()


@pytest.fixture
def workstation(kubectl: Kubectl, tmp_path: Path) -> Workstation:
    return Workstation(kubectl, tmp_path)


@pytest.fixture
def demo(new_cluster: Callable[..., Trial]) -> Trial:
    trial = new_cluster("demo", logBuffer=DISK, auth={}, options={"quotaBackendBytes": f"{_QUOTA_MIB}Mi"})
    trial.create()
    trial.wait("authentication", lambda: condition(trial, "AuthEnforced")["status"] == "True")
    return trial


def test_the_runbook_reports_compares_and_ends_a_dispute(demo: Trial, workstation: Workstation, tmp_path: Path) -> None:
    status, logs, report = procedures.FIND_MESSAGE.steps()
    groups, save_first, save_second, compare, _ = procedures.RESOLVE_DISPUTE.steps()
    (choose,) = procedures.ANNOTATE_DISPUTE.steps()
    with workstation.connected_to("demo-1-0"):
        workstation.run("etcdctl put /config/limit 100")
    claims, (backend,) = demo.claims(), demo.volume_of("demo-1-0").rglob("backend")
    demo.scale(0)
    demo.wait("hibernation", lambda: demo.status()["phase"] == "Hibernated")
    diverge(backend)
    demo.scale(3)
    demo.wait("the dispute", lambda: all(f"demo-{n}" in condition(demo, "DataConsistent")["message"] for n in "123"))

    assert "resolve-dispute" in workstation.run(f"{status} || true")  # The exit code reports the cluster's health.
    demo.wait("the log line", lambda: "the members' digests differ" in workstation.run(logs))
    files = set(tmp_path.iterdir())
    workstation.run(report)
    assert len(set(tmp_path.iterdir()) - files) == 1

    with workstation.connected_to("demo-1-0"):
        (dispute,) = re.findall(r"Dispute (\w+)", workstation.run(f"{groups} --admin-token-file token"))
        workstation.run(f"{save_first} --token-file token")
    with workstation.connected_to("demo-2-0"):
        workstation.run(f"{save_second} --token-file token")
    assert "bug" in workstation.run(compare)
    workstation.run(choose, {"5d1c09be": dispute})
    demo.wait("its end", lambda: "the dispute has ended" in workstation.run(logs) and demo.matches_spec())
    with workstation.connected_to("demo-1-0"):
        assert workstation.run("etcdctl get '' --prefix --keys-only").split() == ["/config/limit"]
    assert demo.claims() == claims


def test_the_runbook_ends_nospace_by_compacting_or_by_raising_the_quota(demo: Trial, workstation: Workstation) -> None:
    compact, alarms, raise_quota = procedures.NO_SPACE.steps()
    (contents,) = procedures.SHOW_CONTENTS.steps()

    def fill() -> None:
        put = "head -c 1M /dev/urandom | etcdctl put /filler/$number"
        with pytest.raises(ScenarioError, match="database space exceeded"):
            workstation.run(f"for number in $(seq {4 * _QUOTA_MIB}); do {put}; done")
        demo.wait("the alarm", lambda: "NOSPACE" in workstation.run(alarms))

    with workstation.connected_to("demo-1-0"):
        fill()
        endpoints = {"10.0.0.1:2379,10.0.0.2:2379,10.0.0.3:2379": "localhost:2379"}
        assert "/filler/" in workstation.run(f"{contents} --admin-token-file token", endpoints)
        workstation.run("etcdctl del --prefix /filler/")
        workstation.run(compact)
        demo.wait("the end of the alarm", lambda: "NOSPACE" not in workstation.run(alarms))
        workstation.run("etcdctl put /config/limit 100")
        fill()
    claims = set(demo.claims())
    workstation.run(raise_quota)
    demo.wait("larger volumes", lambda: claims.isdisjoint(demo.claims()) and demo.matches_spec())
    with workstation.connected_to(demo.leader()):
        assert "100" in workstation.run("etcdctl put /config/limit 200 --prev-kv")
