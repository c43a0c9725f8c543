"""`raftkv revert` under a real controller manager. These tests require the network namespace of `isolated.py`."""

from __future__ import annotations

import os
import re
import subprocess
from pathlib import Path

import pytest
import yaml
from raftkv_node import cli
from raftkv_node.pb import rpc_pb2

from tests.deployment.e2e.kube import Kubectl, wait_until
from tests.interop.control_plane.whole_cluster import whole_cluster
from tests.support import procedures
from tests.support.server.processes import RAFTKV
from tests.support.server.users import Client

APPLICATION = """
- {apiVersion: v1, kind: Secret, metadata: {name: web}, stringData: {token: example}}
- {apiVersion: v1, kind: Service, metadata: {name: web}, spec: {selector: {app: web}, ports: [{port: 8080}]}}
- apiVersion: v1
  kind: PersistentVolumeClaim
  metadata: {name: web}
  spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
- apiVersion: apps/v1
  kind: Deployment
  metadata: {name: web}
  spec:
    selector: {matchLabels: {app: web}}
    template:
      metadata: {labels: {app: web}}
      spec:
        terminationGracePeriodSeconds: 1
        volumes: [{name: data, persistentVolumeClaim: {claimName: web}}]
        containers:
          - {name: web, image: raftkv, command: [sleep, "3600"], volumeMounts: [{name: data, mountPath: /data}]}
"""
KINDS = "secret,service,pvc,deployment"


@pytest.fixture(scope="module")
def kubernetes(tmp_path_factory):
    with whole_cluster(tmp_path_factory.mktemp("kubernetes"), nodes=1) as running:
        yield running


def deploy(kubernetes, namespace):
    """Runs the application. Returns its kubectl, and a file on its volume."""
    kubectl = Kubectl(kubernetes.kubectl.kubeconfig, namespace)
    kubectl.apply({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": namespace}})
    kubectl.apply(*yaml.safe_load(APPLICATION))
    kubectl.run("rollout", "status", "deployment/web", "--timeout=90s")
    file = kubectl.kubeconfig.parent / "state/volumes" / kubectl.get("pvc", "web")["spec"]["volumeName"] / "orders"
    file.write_text("42")
    return kubectl, file


def read_all(kubernetes):
    return Client(kubernetes.store.members[0]).kv.Range(rpc_pb2.RangeRequest(key=b"\0", range_end=b"\0"))


def identities(kubectl):
    return [(item["metadata"]["uid"], item.get("spec"), item.get("data")) for item in kubectl.get(KINDS)["items"]]


def test_the_manuals_recipe_brings_back_a_namespace_and_changes_no_other(kubernetes, tmp_path, capsys):
    endpoints = f"--endpoints={kubernetes.store.members[0].endpoint}"

    def shell(*lines):
        script = "\n".join([f"cluster=({endpoints})", *lines])
        path = os.pathsep.join([str(Path(RAFTKV).parent), os.environ["PATH"]])
        environment = {**os.environ, "PATH": path, "KUBECONFIG": str(shop.kubeconfig)}
        return subprocess.check_output(["bash", "-ec", script], cwd=tmp_path, env=environment, text=True, timeout=330)

    def neighbor():
        return [found for found in read_all(kubernetes).kvs if b"shop-prod" in found.key and not found.lease]

    (production, _), (shop, file) = deploy(kubernetes, "shop-prod"), deploy(kubernetes, "shop")
    shop.run("patch", "pv", file.parent.name, "-p", '{"spec": {"persistentVolumeReclaimPolicy": "Retain"}}')
    before = identities(shop)
    shop.run("delete", "namespace", "shop")
    production.run("label", "namespace", "shop-prod", "security=strict")
    production.run("delete", "secret", "web")
    untouched = neighbor()

    steps = procedures.REVERT_NAMESPACE.steps()
    history = shell(*steps[:3])
    too_late = int(re.search(r"(\d+) .* delete ", history)[1]) - 1
    flags = ["--exact", f"--to-revision={too_late}", f"--plan={tmp_path}/late.plan", "--apply", endpoints]
    assert cli.main(["revert", "/registry/namespaces/shop", *flags]) == 1
    assert "terminating: 1" in capsys.readouterr().out
    kubernetes.controller_manager.end()
    print(history, shell(*(step.replace("7311", re.search(r"Revert to (\d+)", history)[1]) for step in steps[3:])))
    kubernetes.controller_manager.start()

    wait_until("a bound volume", lambda: shop.get("pv", file.parent.name)["status"]["phase"] == "Bound", 90)
    # Restored statuses prove nothing. This deletion requires the garbage collector, and the new pod all other parts.
    shop.run("delete", "pods", "--all", "--cascade=foreground")
    shop.run("wait", "--for=condition=Ready", "pods", "--all", "--timeout=90s")
    assert identities(shop) == before and file.read_text() == "42"
    assert shop.get("namespace", "shop")["status"]["phase"] == "Active"
    assert neighbor() == untouched


def test_a_revert_keeps_a_recreated_claim_and_its_volume(kubernetes, tmp_path, capsys):
    kubectl, _ = deploy(kubernetes, "claims")
    endpoints = f"--endpoints={kubernetes.store.members[0].endpoint}"
    assert cli.main(["snapshot", "save", f"{tmp_path}/a.db", endpoints]) == 0
    kubectl.run("delete", "deployment,pvc", "web")
    _, file = deploy(kubernetes, "claims")
    before, flags = identities(kubectl), [f"--from={tmp_path}/a.db", f"--plan={tmp_path}/plan", "--apply", endpoints]
    assert cli.main(["revert", "/registry/persistentvolumeclaims/claims/", *flags]) == 1
    assert "recreated: 1" in capsys.readouterr().out
    assert identities(kubectl) == before and file.read_text() == "42"
