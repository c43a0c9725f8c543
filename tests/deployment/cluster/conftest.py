"""Fixtures for the tests that require the real cluster. `make e2e-cluster` runs them, and other runs ignore them."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.deployment.cluster.shell import Workstation
from tests.deployment.e2e.host_control import REAL, own_namespace
from tests.deployment.e2e.kube import Kubectl
from tests.deployment.e2e.load import REPORT_PROPERTIES
from tests.deployment.e2e.trials import Trial

collect_ignore_glob = [] if REAL else ["test_*.py"]


@pytest.fixture(autouse=True)
def _record_loads(request: pytest.FixtureRequest) -> Iterator[None]:
    """Adds the test's writes to the table of scenarios."""
    before = REPORT_PROPERTIES.set(request.node.user_properties)
    yield
    REPORT_PROPERTIES.reset(before)


@pytest.fixture
def kubectl() -> Iterator[Kubectl]:
    """A namespace for one test. Deleting it deletes the test's clusters."""
    with own_namespace() as inside:
        yield inside


@pytest.fixture
def new_cluster(kubectl: Kubectl) -> Callable[..., Trial]:
    """Defines a cluster with node-local volumes and the default `replaceAfter`. Takes the arguments of `Trial`."""

    def define(name: str, **spec: Any) -> Trial:
        retention = {"whenDeleted": "Delete", "whenScaled": "Delete"}
        storage = {"storageClassName": "local", "retentionPolicy": retention}
        return Trial(kubectl, name, **{"storage": storage, "nodeLossPolicy": {}, **spec})

    return define


@pytest.fixture
def workstation(kubectl: Kubectl, tmp_path: Path) -> Workstation:
    return Workstation(kubectl, tmp_path)
