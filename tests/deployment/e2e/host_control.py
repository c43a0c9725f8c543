"""Control over the hosts and processes of the cluster under test, on a playground and on the real cluster."""

from __future__ import annotations

import os
import re
import uuid
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.deployment.cluster import hosts, setup
from tests.deployment.e2e import kube
from tests.deployment.e2e.kube import Kubectl

REAL = bool(os.environ.get("REAL_CLUSTER"))
"""Whether the tests run on the cluster of `make cluster`. ../cluster/real_cluster.py sets the variable."""
EXISTING = Path(os.environ["E2E_KUBECONFIG"]) if os.environ.get("E2E_KUBECONFIG") else None
"""The kubeconfig of an existing cluster to test. If unset, the tests start a playground."""
FOREIGN = EXISTING is not None and not REAL
"""Whether the tests run on a cluster whose hosts, processes and volumes they cannot reach."""


def require_disposable_cluster() -> None:
    """Skips a scenario that changes nodes or cluster-scoped objects, unless the cluster exists only for the tests."""
    if FOREIGN and not os.environ.get("E2E_DISPOSABLE"):
        pytest.skip("changes objects outside its namespace; set E2E_DISPOSABLE=1 to allow that")


def switch_off(kubectl: Kubectl, node: str) -> None:
    """Crashes a host."""
    if REAL:
        hosts.kill(node)
    else:
        kube.switch_off(kubectl, node)


def switch_on(kubectl: Kubectl, node: str) -> None:
    """Starts a host that was switched off."""
    if REAL:
        hosts.start(node)
    else:
        kube.switch_on(kubectl, node)


def pod_processes(kubectl: Kubectl, pod: str, pattern: str) -> list[int]:
    """The IDs of a pod's processes whose command line matches the pattern."""
    if not REAL:
        return kube.processes(pattern, kubectl.folder)
    uid = kubectl.get("pod", pod)["metadata"]["uid"]
    found = []
    for entry in Path("/proc").glob("[0-9]*"):
        try:
            if f"/pod{uid}/" not in (entry / "cgroup").read_text():
                continue
            if re.search(pattern, (entry / "cmdline").read_text().replace("\0", " ")):
                found.append(int(entry.name))
        except OSError:
            continue  # the process has exited
    return found


@contextmanager
def own_namespace(kubeconfig: Path = hosts.KUBECONFIG) -> Iterator[Kubectl]:
    """A new namespace, which is deleted afterwards. The cluster defaults to that of `make cluster`."""
    kubectl = Kubectl(kubeconfig, f"e2e-{uuid.uuid4().hex[:6]}")
    kubectl.run("create", "namespace", kubectl.namespace)
    try:
        kube.wait_until("a service account", lambda: bool(kubectl.get("serviceaccount", "default")), kube.START_SECONDS)
        yield kubectl
    finally:
        exemption = "raftkv.dev/deletion-protection=disabled"  # A test may leave retained claims, or no namespace.
        kubectl.run("label", "--overwrite", "namespace", kubectl.namespace, exemption, check=False)
        kubectl.run("delete", "namespace", kubectl.namespace, "--wait=false", "--ignore-not-found")


@contextmanager
def real_hosts(count: int) -> Iterator[Kubectl]:
    """A new namespace on the real cluster, with `count` workers. All hosts are repaired afterwards."""
    setup.ensure_workers(count)
    try:
        with own_namespace() as kubectl:
            yield kubectl
    finally:
        setup.reset_workers(setup.WORKERS)
        setup.wait_for_operator()


@contextmanager
def own_hosts(state: Path, count: int, *options: str) -> Iterator[Kubectl]:
    """A cluster with `count` hosts that the caller may drain and switch off. `options` are the playground's."""
    with real_hosts(count) if REAL else kube.playground(state, f"--nodes={count}", *options) as kubectl:
        yield kubectl
