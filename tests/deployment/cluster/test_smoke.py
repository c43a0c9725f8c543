"""The short form that CI runs on the real cluster, after the chart is installed."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from tests.deployment.cluster.helpers import ONE_PER_HOST, crashed, run_pod
from tests.deployment.cluster.setup import NAMESPACE, RELEASE, VERSION
from tests.deployment.e2e.kube import Kubectl, ScenarioError, wait_until
from tests.deployment.e2e.restore_checks import claim_volume, save
from tests.deployment.e2e.trials import DISK, Trial
from tests.deployment.e2e.write_checks import check_writes
from tests.support.connection_guide import BINDING, grpcio_example
from tests.support.writer import History


def _images(kubectl: Kubectl, selector: str) -> set[str]:
    return {container["image"] for pod in kubectl.pods(selector) for container in pod["spec"]["containers"]}


def test_the_operator_accepts_a_ca_that_its_python_rejects_by_default(kubectl: Kubectl) -> None:
    script = (
        "import socket, ssl; "
        "context = ssl.create_default_context(cafile='/var/run/secrets/kubernetes.io/serviceaccount/ca.crt'); "
        "name = 'kubernetes.default.svc'; "
        "context.wrap_socket(socket.create_connection((name, 443)), server_hostname=name)"
    )
    with pytest.raises(ScenarioError, match="CA cert does not include key usage extension"):
        run_pod(kubectl, "strict", {"image": f"raftkv-operator:{VERSION}", "command": ["python3", "-c", script]})
    system = Kubectl(kubectl.kubeconfig, NAMESPACE)
    wait_until("an operator to hold the Lease", lambda: system.get("lease", RELEASE)["spec"]["holderIdentity"], 180)


def test_no_write_is_lost_by_scaling_a_host_crash_and_a_restore(
    kubectl: Kubectl, new_cluster: Callable[..., Trial]
) -> None:
    trial = new_cluster("smoke", replicas=1, scheduling=ONE_PER_HOST)
    claim_volume(kubectl)
    with trial.under_writes() as load:
        trial.scale(3)
        trial.wait("three members", trial.matches_spec)
        disks = trial.claims()
        with crashed(trial, trial.host_of(trial.leader())):
            trial.wait_for_writes()
        trial.wait("three members again", trial.matches_spec)
        assert trial.claims() == disks
        backup, revision = save(kubectl, trial.name)
    history = load.writer.history
    print(f"{len(history.acknowledged)} writes were acknowledged, longest gap {history.longest_gap_seconds():.1f} s")

    restored = new_cluster("restored", replicas=1, logBuffer=DISK, bootstrap={"restore": {"backup": backup}})
    restored.create()
    saved = history.of_cluster(trial.status()["clusterID"], revision)
    assert saved
    check_writes(kubectl, restored.name, History(saved, history.maybe))

    # Each of the three images has run: this pod finds the cluster by its DNS name, and logs in with the Secret.
    application = {"image": f"raftkv:{VERSION}", "command": ["python", "-c", grpcio_example()]}
    mounts = [{"name": "user", "mountPath": BINDING}]
    volumes = [{"name": "user", "secret": {"secretName": "restored-user-app"}}]
    run_pod(kubectl, "client", {**application, "volumeMounts": mounts}, volumes=volumes)
    assert _images(kubectl, "raftkv.dev/cluster=smoke") == {f"raftkv-node:{VERSION}"}
    system = Kubectl(kubectl.kubeconfig, NAMESPACE)
    assert _images(system, "app.kubernetes.io/instance=raftkv") == {f"raftkv-operator:{VERSION}"}
