"""The install guide's recipe for a single node, and the example in the chart's notes, run as printed."""

from __future__ import annotations

import re
from collections.abc import Iterator

import pytest

from tests.deployment.cluster import setup
from tests.deployment.cluster.setup import KUBECTL, VERSION
from tests.deployment.cluster.shell import shell
from tests.deployment.e2e.kube import cluster, settled
from tests.support import procedures


@pytest.fixture
def one_empty_node() -> Iterator[None]:
    """The state of `make cluster WORKERS=1`, without RaftKV."""
    setup.uninstall()
    try:
        setup.reset_workers(1)
        yield
    finally:
        setup.uninstall()
        setup.reset_workers(setup.WORKERS)
        setup.install_chart()


def test_three_members_with_log_buffers_start_on_one_node(one_empty_node: None) -> None:
    build, load, install, create, wait = procedures.ONE_NODE.steps()
    assert build == "make image" and f" raftkv:{VERSION} " in load, "the node has the image under this name"
    notes = shell(install)
    shell(create)
    shell(wait)
    assert settled(KUBECTL, 3)
    assert "storage medium: memory" in str(cluster(KUBECTL)["status"]["conditions"])
    assert len({pod["spec"]["nodeName"] for pod in KUBECTL.pods("raftkv.dev/cluster=demo")}) == 1

    (example,) = re.findall(r"^kubectl apply.*?\n\n", notes, re.MULTILINE | re.DOTALL)
    shell(example)
    assert settled(KUBECTL, 3, "plain")
