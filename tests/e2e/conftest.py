"""A live cluster for the end-to-end tests: on the cluster that KUBECONFIG names, else on a playground of its own."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest

from tests.e2e.host_control import REAL, own_namespace
from tests.e2e.kube import NAME, SAMPLE, START_SECONDS, Kubectl, playground, settled, wait_until
from tests.e2e.load import NOTED, Row, table
from tests.e2e.trials import Trial

_FOLDER = Path(__file__).parent
_rows: dict[str, Row] = {}


def pytest_runtest_logreport(report: pytest.TestReport) -> None:
    """A line of the table for each scenario that runs; the dashboards' many panels are one."""
    path, _, name = report.nodeid.partition("::")
    if Path(path).stem == "test_dashboard":
        name = name.partition("[")[0]
    if Path(path).parent.name in (_FOLDER.name, "cluster") and (report.when == "call" or report.failed):
        key = f"{Path(path).stem.removeprefix('test_')}: {name.removeprefix('test_')}"
        _rows.setdefault(key, Row()).heed(report.outcome, report.duration, report.user_properties)


def pytest_terminal_summary(terminalreporter: Any) -> None:
    """The table."""
    if _rows:
        terminalreporter.section("scenarios")
        for line in table(_rows):
            terminalreporter.write_line(line)


@pytest.fixture(autouse=True)
def _noted(request: pytest.FixtureRequest) -> Iterator[None]:
    """Loads of this scenario go into its report."""
    before = NOTED.set(request.node.user_properties)
    yield
    NOTED.reset(before)


@pytest.fixture(scope="session")
def kubectl(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Kubectl]:
    """kubectl against a cluster on which the operator runs."""
    with ExitStack() as stack:
        if REAL:
            yield stack.enter_context(own_namespace())
        elif given := os.environ.get("KUBECONFIG"):
            yield Kubectl(Path(given))
        else:
            yield stack.enter_context(playground(tmp_path_factory.mktemp("playground")))


@pytest.fixture(scope="session")
def live_cluster(kubectl: Kubectl) -> Iterator[Kubectl]:
    """The sample cluster of three, ready."""
    kubectl.run("apply", "-f", str(SAMPLE))
    wait_until("three ready members", lambda: settled(kubectl, 3), START_SECONDS)
    yield kubectl
    kubectl.run("delete", "rkv", NAME, "--timeout=180s")


@pytest.fixture
def new_cluster(kubectl: Kubectl) -> Iterator[Callable[..., Trial]]:
    """Makes clusters of the scenario's own, which go with it. The arguments are those of ``Trial`` behind kubectl."""
    made: list[Trial] = []

    def make(name: str, **options: Any) -> Trial:
        made.append(Trial(kubectl, name, **options))
        return made[-1]

    yield make
    for trial in made:
        trial.remove()


@pytest.fixture
def own_processes(kubectl: Kubectl) -> Kubectl:
    """For scenarios that stop members' processes, or change their files: only where pods are processes here."""
    if not (kubectl.folder / "state" / "nodes").is_dir():
        pytest.skip("requires the members' processes and files, which are not on this machine")
    return kubectl
