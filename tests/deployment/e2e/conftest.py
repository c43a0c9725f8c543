"""Fixtures for the end-to-end tests, which use the cluster in E2E_KUBECONFIG or else start a playground."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.deployment.e2e.host_control import EXISTING, own_namespace
from tests.deployment.e2e.kube import NAME, ROOT, SAMPLE, START_SECONDS, Kubectl, playground, settled, wait_until
from tests.deployment.e2e.load import REPORT_PROPERTIES, Row, table
from tests.deployment.e2e.trials import Trial

_FOLDER = Path(__file__).parent
_rows: dict[str, Row] = {}


def pytest_runtest_logreport(report: pytest.TestReport) -> None:
    """Records one table row for each scenario that runs. All dashboard panels share one row."""
    path, _, name = report.nodeid.partition("::")
    if Path(path).stem == "test_dashboard":
        name = name.partition("[")[0]
    if Path(path).parent.name in (_FOLDER.name, "cluster") and (report.when == "call" or report.failed):
        key = f"{Path(path).stem.removeprefix('test_')}: {name.removeprefix('test_')}"
        _rows.setdefault(key, Row()).add_report(report.outcome, report.duration, report.user_properties)


def pytest_terminal_summary(terminalreporter: Any) -> None:
    """Prints the table of scenarios."""
    if _rows:
        terminalreporter.section("scenarios")
        for line in table(_rows):
            terminalreporter.write_line(line)


@pytest.fixture(autouse=True)
def _record_loads(request: pytest.FixtureRequest) -> Iterator[None]:
    """Adds the scenario's loads to its report."""
    before = REPORT_PROPERTIES.set(request.node.user_properties)
    yield
    REPORT_PROPERTIES.reset(before)


@pytest.fixture(scope="package")
def kubectl(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Kubectl]:
    """kubectl against a cluster on which the operator runs."""
    with own_namespace(EXISTING) if EXISTING else playground(tmp_path_factory.mktemp("playground")) as found:
        if not EXISTING:  # The chart installs this policy by default, and the playground does not.
            found.run("apply", "-f", str(ROOT / "deploy" / "deletion-protection.yaml"))
        yield found


@pytest.fixture(scope="package")
def live_cluster(kubectl: Kubectl) -> Iterator[Kubectl]:
    """The sample cluster of three, ready."""
    kubectl.run("apply", "-f", str(SAMPLE))
    wait_until("three ready members", lambda: settled(kubectl, 3), START_SECONDS)
    yield kubectl
    kubectl.run("delete", "rkv", NAME, "--timeout=180s")


@pytest.fixture
def new_cluster(kubectl: Kubectl) -> Iterator[Callable[..., Trial]]:
    """Creates clusters that are deleted after the scenario. Takes the arguments of ``Trial`` that follow kubectl."""
    made: list[Trial] = []

    def make(name: str, **options: Any) -> Trial:
        made.append(Trial(kubectl, name, **options))
        return made[-1]

    yield make
    for trial in made:
        trial.remove()


@pytest.fixture
def own_processes(kubectl: Kubectl) -> Kubectl:
    """For scenarios that stop members' processes or change their files. Requires pods that are local processes."""
    if not (kubectl.folder / "state" / "nodes").is_dir():
        pytest.skip("requires the members' processes and files, which are not on this machine")
    return kubectl
