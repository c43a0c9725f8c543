"""`raftkv revert` on the playground's store, under Kubernetes' controller manager."""

from __future__ import annotations

import os
import re
import shlex
import signal
import subprocess
from pathlib import Path

import grpc
import pytest
import yaml
from raftkv_node import cli
from raftkv_node.pb import rpc_pb2, rpc_pb2_grpc

from tests.deployment.e2e.kube import Kubectl, playground, wait_until
from tests.support import procedures
from tests.support.server.processes import RAFTKV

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
    with playground(tmp_path_factory.mktemp("kubernetes"), "--nodes=1", "--no-operator") as kubectl:
        yield kubectl


def store_access(kubernetes):
    """Returns the store's endpoint and TLS files, by the name of their flag."""
    words = shlex.split((kubernetes.folder / "state/control-plane/store.env").read_text())
    variables = dict(word.split("=", 1) for word in words if "=" in word)
    return {name.removeprefix("ETCDCTL_").lower(): value for name, value in variables.items()}


def store_flags(kubernetes):
    return [f"--{flag}={value}" for flag, value in store_access(kubernetes).items()]


def deploy(kubernetes, namespace):
    """Runs the application. Returns its kubectl, and a file on its volume."""
    kubectl = Kubectl(kubernetes.kubeconfig, namespace)
    kubectl.apply({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": namespace}})
    kubectl.apply(*yaml.safe_load(APPLICATION))
    kubectl.run("rollout", "status", "deployment/web", "--timeout=90s")
    file = kubectl.kubeconfig.parent / "state/volumes" / kubectl.get("pvc", "web")["spec"]["volumeName"] / "orders"
    file.write_text("42")
    return kubectl, file


def read_all(kubernetes):
    access = store_access(kubernetes)
    credentials = grpc.ssl_channel_credentials(*(Path(access[name]).read_bytes() for name in ("cacert", "key", "cert")))
    with grpc.secure_channel(access["endpoints"].removeprefix("https://"), credentials) as channel:
        return rpc_pb2_grpc.KVStub(channel).Range(rpc_pb2.RangeRequest(key=b"\0", range_end=b"\0"), timeout=60)


def identities(kubectl):
    return [(item["metadata"]["uid"], item.get("spec"), item.get("data")) for item in kubectl.get(KINDS)["items"]]


def test_the_manuals_recipe_brings_back_a_namespace_and_changes_no_other(kubernetes, tmp_path, capsys):
    store = store_flags(kubernetes)

    def shell(*lines):
        script = "\n".join([f"cluster=({shlex.join(store)})", *lines])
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
    flags = ["--exact", f"--to-revision={too_late}", f"--plan={tmp_path}/late.plan", "--apply", *store]
    assert cli.main(["revert", "/registry/namespaces/shop", *flags]) == 1
    assert "terminating: 1" in capsys.readouterr().out
    controller_manager = int((kubernetes.folder / "state/pids/controllers").read_text())
    os.kill(controller_manager, signal.SIGSTOP)
    print(history, shell(*(step.replace("7311", re.search(r"Revert to (\d+)", history)[1]) for step in steps[3:])))
    os.kill(controller_manager, signal.SIGKILL)  # The playground starts another.

    wait_until("a bound volume", lambda: shop.get("pv", file.parent.name)["status"]["phase"] == "Bound", 90)
    # Restored statuses prove nothing. This deletion requires the garbage collector, and the new pod all other parts.
    shop.run("delete", "pods", "--all", "--cascade=foreground")
    shop.run("wait", "--for=condition=Ready", "pods", "--all", "--timeout=90s")
    assert identities(shop) == before and file.read_text() == "42"
    assert shop.get("namespace", "shop")["status"]["phase"] == "Active"
    assert neighbor() == untouched


def test_a_revert_keeps_a_recreated_claim_and_its_volume(kubernetes, tmp_path, capsys):
    kubectl, _ = deploy(kubernetes, "claims")
    store = store_flags(kubernetes)
    assert cli.main(["snapshot", "save", f"{tmp_path}/a.db", *store]) == 0
    kubectl.run("delete", "deployment,pvc", "web")
    _, file = deploy(kubernetes, "claims")
    before, flags = identities(kubectl), [f"--from={tmp_path}/a.db", f"--plan={tmp_path}/plan", "--apply", *store]
    assert cli.main(["revert", "/registry/persistentvolumeclaims/claims/", *flags]) == 1
    assert "recreated: 1" in capsys.readouterr().out
    assert identities(kubectl) == before and file.read_text() == "42"
