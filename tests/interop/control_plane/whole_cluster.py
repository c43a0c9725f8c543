"""A complete Kubernetes cluster on this machine, with RaftKV as its store.

The API server, controller manager and scheduler are Kubernetes' own. The playground's kubelet runs pods as processes,
and volumes are directories. Everything runs in its own network namespace (`isolated.py`).

As a script, this module runs a command or a shell against the cluster, and stops the cluster when that exits::

    python -m tests.interop.control_plane.whole_cluster [--nodes 3] [--operator] [COMMAND ...]
"""

from __future__ import annotations

import argparse
import os
import shutil
import subprocess
import sys
import tempfile
import threading
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any, NamedTuple

from raftkv_playground.controllers.scheduling import SELECTED_NODE
from raftkv_playground.controllers.storage import PROVISIONER, build_volume, requested, storage_classes
from raftkv_playground.objects import quantity

from tests.chart.helm import CHART, helm
from tests.deployment.e2e.kube import Kubectl, wait_until
from tests.interop.control_plane.control_plane import ApiServer, Process, running
from tests.interop.control_plane.isolated import POD_NETWORK, isolate, isolated
from tests.support.server.processes import Cluster, cluster

SERVICE_NETWORK = "127.96.0.0/16"
"""Kubernetes accepts loopback addresses for Services, and the kubelet's proxy can listen on them."""
_SECONDS = 120.0
_ROUND_SECONDS = 0.3


class Disks:
    """Provisions the playground's network volumes, which the real controller manager binds."""

    def __init__(self, api: ApiServer, folder: Path) -> None:
        self._api, self._folder = api, folder
        self._ended = threading.Event()
        self._thread = threading.Thread(target=self._run, daemon=True)

    def start(self) -> None:
        driver = {"metadata": {"name": PROVISIONER}, "spec": {"attachRequired": False}}
        self._api.call("POST", "/apis/storage.k8s.io/v1/csidrivers", driver)
        for one in storage_classes():
            status, answer = self._api.call("POST", "/apis/storage.k8s.io/v1/storageclasses", one)
            assert status == 201, answer
        self._thread.start()

    def end(self) -> None:
        self._ended.set()
        self._thread.join()

    def _run(self) -> None:
        while not self._ended.wait(_ROUND_SECONDS):
            try:
                self._round()
            except OSError:
                continue  # the API server is unavailable

    def _items(self, path: str) -> list[dict[str, Any]]:
        status, answer = self._api.call("GET", path)
        return answer["items"] if status == 200 else []

    def _grow(self, claim: dict[str, Any]) -> None:
        """Expands a claim that requests more than its capacity, as a CSI resizer would."""
        capacity, status = {"storage": requested(claim)}, claim["status"]
        if quantity(capacity["storage"]) > quantity(status["capacity"]["storage"]):
            meta = claim["metadata"]
            place = f"/api/v1/namespaces/{meta['namespace']}/persistentvolumeclaims/{meta['name']}/status"
            self._api.call("PUT", place, {**claim, "status": {**status, "capacity": capacity}})

    def _round(self) -> None:
        volumes = self._items("/api/v1/persistentvolumes")
        there = {volume["metadata"]["name"] for volume in volumes}
        classes = {one["metadata"]["name"]: one for one in storage_classes()}
        for claim in self._items("/api/v1/persistentvolumeclaims"):
            chosen = SELECTED_NODE in (claim["metadata"].get("annotations") or {})
            name = f"pvc-{claim['metadata']['uid']}"
            if chosen and claim["status"].get("phase") == "Pending" and name not in there:
                (self._folder / name).mkdir(mode=0o777, parents=True, exist_ok=True)
                body = build_volume(claim, classes[claim["spec"]["storageClassName"]])
                self._api.call("POST", "/api/v1/persistentvolumes", body)
            if claim["status"].get("phase") == "Bound":
                self._grow(claim)
        for volume in volumes:
            policy = volume["spec"]["persistentVolumeReclaimPolicy"]
            if volume["status"].get("phase") == "Released" and policy == "Delete":
                shutil.rmtree(self._folder / volume["metadata"]["name"], ignore_errors=True)
                self._api.call("DELETE", f"/api/v1/persistentvolumes/{volume['metadata']['name']}")


class Kubelets(Process):
    """The playground's kubelets."""

    def __init__(self, api: ApiServer, folder: Path, memory: Path, nodes: int) -> None:
        super().__init__("kubelet", folder, [])
        self.command = [
            *(sys.executable, "-m", "raftkv_playground.kubelet.main", f"--kubeconfig={api.kubeconfig('kubelet')}"),
            *(f"--state-dir={folder / 'state'}", f"--memory-dir={memory}", f"--pod-cidr={POD_NETWORK}"),
            *(f"--ca-file={api.authority}", *(f"--node=node-{number + 1}" for number in range(nodes))),
        ]


class WholeCluster(NamedTuple):
    """The parts of a running cluster that tests use."""

    kubectl: Kubectl
    store: Cluster
    controller_manager: Process


@contextmanager
def whole_cluster(folder: Path, nodes: int = 3) -> Iterator[WholeCluster]:
    """Runs the cluster. The file layout is the same as a playground's."""
    assert isolated(), "pods need a network namespace: make kubernetes"
    memory = Path(tempfile.mkdtemp(prefix="raftkv-kubernetes-", dir="/dev/shm"))
    try:
        with cluster(folder / "store", 3, "adr", ("--watch-progress-notify-interval", "5s")) as store:
            api = ApiServer(
                folder / "api",
                [one.endpoint for one in store.members],
                [f"--service-cluster-ip-range={SERVICE_NETWORK}"],
            )
            config = f"--kubeconfig={api.kubeconfig('admin')}"
            manager = Process(
                "kube-controller-manager",
                folder,
                [
                    *(config, "--leader-elect=false", "--bind-address=127.0.0.1", "--secure-port=0"),
                    f"--service-account-private-key-file={api.signing_key}",
                    f"--root-ca-file={api.authority}",
                ],
            )
            scheduler = Process("kube-scheduler", folder, [config, "--leader-elect=false", "--secure-port=0"])
            disks = Disks(api, folder / "state" / "volumes")
            with running(api):
                api.wait_ready()
                disks.start()
                try:
                    with running(manager, scheduler, Kubelets(api, folder, memory, nodes)):
                        kubeconfig = folder / "kubeconfig"
                        shutil.copy(api.kubectl.kubeconfig, kubeconfig)
                        kubectl = Kubectl(kubeconfig)
                        wait_until("nodes", lambda: len(kubectl.get("nodes")["items"]) == nodes, _SECONDS)
                        kubectl.run("wait", "--for=condition=Ready", "nodes", "--all", f"--timeout={_SECONDS:.0f}s")
                        yield WholeCluster(kubectl, store, manager)
                finally:
                    disks.end()
    finally:
        shutil.rmtree(memory, ignore_errors=True)


def main(argv: Sequence[str] | None = None) -> int:
    """Returns the command's exit code."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--nodes", type=int, default=3)
    parser.add_argument("--operator", action="store_true", help="install RaftKV's operator with Helm")
    parser.add_argument("command", nargs=argparse.REMAINDER)
    options = parser.parse_args(argv)
    if not isolated():
        isolate([sys.executable, "-m", "tests.interop.control_plane.whole_cluster", *sys.argv[1:]])
    folder = Path(tempfile.mkdtemp(prefix="raftkv-kubernetes-"))
    try:
        with whole_cluster(folder, options.nodes) as (kubectl, _, _):
            if options.operator:
                place = ("--namespace", "raftkv-system", "--create-namespace", "--wait")
                helm("install", "raftkv", str(CHART), *place, kubeconfig=kubectl.kubeconfig)
            command = options.command or [os.environ.get("SHELL", "sh")]
            environment = {**os.environ, "E2E_DISPOSABLE": "1"}
            environment["KUBECONFIG"] = environment["E2E_KUBECONFIG"] = str(kubectl.kubeconfig)
            return subprocess.run(command, env=environment, check=False).returncode
    finally:
        shutil.rmtree(folder, ignore_errors=True)


if __name__ == "__main__":
    raise SystemExit(main())
