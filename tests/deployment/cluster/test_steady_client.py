"""A client behind the Service does not notice planned maintenance."""

from __future__ import annotations

import shutil
from collections.abc import Callable, Iterator
from contextlib import contextmanager

from tests.deployment.cluster import hosts
from tests.deployment.cluster.clients import client_pod
from tests.deployment.cluster.helpers import member_hosts, plugin
from tests.deployment.cluster.setup import VERSION, report
from tests.deployment.cluster.shell import shell
from tests.deployment.e2e.kube import CLIENT_PORT, START_SECONDS
from tests.deployment.e2e.trials import Trial
from tests.support import steady_client
from tests.support.connection_guide import BINDING
from tests.support.steady_client import Report

_BINARY = "steady-client"


@contextmanager
def _go_client_pod(trial: Trial, name: str, *flags: str) -> Iterator[Report]:
    """Runs etcd's Go client in a pod, with the Service as its only endpoint. The report is filled in afterwards."""
    (hosts.VOLUMES / _BINARY).unlink(missing_ok=True)  # A binary that is running cannot be overwritten.
    shutil.copy(steady_client.binary(), hosts.VOLUMES / _BINARY)
    kubectl, result, secret = trial.kubectl, Report(), f"{trial.name}-user-app"
    container = {
        "name": name,
        "image": f"raftkv-node:{VERSION}",
        "command": [
            *(f"/usr/local/bin/{_BINARY}", f"-endpoints=https://{trial.name}.{kubectl.namespace}.svc:{CLIENT_PORT}"),
            *(f"-cacert={BINDING}/ca.crt", "-user=app:$(PASSWORD)"),
            *("-puts=100", "-reads=50", *flags),
        ],
        "env": [{"name": "PASSWORD", "valueFrom": {"secretKeyRef": {"name": secret, "key": "password"}}}],
        "volumeMounts": [
            {"name": "binary", "mountPath": f"/usr/local/bin/{_BINARY}"},
            {"name": "user", "mountPath": BINDING},
        ],
        "resources": {"requests": {"cpu": "100m"}},
    }
    volumes = [
        {"name": "binary", "hostPath": {"path": f"/mnt/volumes/{_BINARY}", "type": "File"}},
        {"name": "user", "secret": {"secretName": secret}},
    ]
    spec = {"restartPolicy": "Never", "containers": [container], "volumes": volumes}
    kubectl.create({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": spec})

    def log() -> str:
        return kubectl.run("logs", name, check=False)

    try:
        trial.wait("the client's load", lambda: "ready" in log().splitlines(), START_SECONDS)
        yield result
        kubectl.run("exec", name, "--", "sh", "-c", "kill 1", check=False)  # The shell may exit with the container.
        trial.wait("the client's exit", lambda: kubectl.get("pod", name)["status"]["phase"] != "Running")
        result.read(log())
    finally:
        print(log(), trial.events(), sep="\n")


def _restart_all(trial: Trial) -> None:
    before = set(trial.pods().values())
    assert plugin(trial.kubectl, "restart", trial.name).returncode == 0
    trial.wait("the rolling restart", lambda: before.isdisjoint(trial.pods().values()) and trial.matches_spec())


def _drain(trial: Trial, node: str) -> None:
    """Evicts the members from a host. Their volumes are local, so they return when it is uncordoned."""
    before = trial.pods()
    members = f"--pod-selector=raftkv.dev/cluster={trial.name}"
    try:
        trial.kubectl.run("drain", node, members, "--delete-emptydir-data", f"--timeout={START_SECONDS:.0f}s")
    finally:
        trial.kubectl.run("uncordon", node)
    trial.wait("the evicted member", trial.matches_spec)
    assert trial.pods() != before


def test_no_request_fails_during_a_rolling_restart_a_drain_and_scaling(new_cluster: Callable[..., Trial]) -> None:
    trial = new_cluster("steady", consensus={})
    trial.create()
    nodes = sorted(set(member_hosts(trial).values()))
    assert len(nodes) == 3, "a drain cannot evict two members whose volumes are on one host"
    with _go_client_pod(trial, "client", "-watch", "-lock") as result:
        with client_pod(trial, "plain", writers=20) as plain:
            report("restarting all members")
            _restart_all(trial)
            for node in nodes:  # This includes the hosts of the leader and of the client's member.
                report(f"draining {node}")
                _drain(trial, node)
        report("scaling to five members")
        trial.scale(5)
        trial.wait("five members", trial.matches_spec)
        # The newest members leave, and only a client that connects now can be using them.
        with (
            _go_client_pod(trial, "late-clients", "-clients=20") as late,
            client_pod(trial, "plain", writers=20) as late_plain,
        ):
            report("scaling to three members")
            trial.scale(3)
            trial.wait("three members", trial.matches_spec)
    assert (result.errors, late.errors, plain.errors(), late_plain.errors()) == ({}, {}, {}, {})
    assert all(outcome.puts and outcome.works for outcome in plain.outcomes + late_plain.outcomes)
    assert late.succeeded.keys() == {"put", "read"}
    assert result.succeeded.keys() == {"put", "read", "watch", "lock"}


def test_no_request_fails_while_the_only_member_is_replaced(new_cluster: Callable[..., Trial]) -> None:
    trial = new_cluster("lone", replicas=1, consensus={})
    trial.create()
    (member,) = trial.pods()
    with _go_client_pod(trial, "client", "-watch", "-lock") as result:
        shell(f"kubectl raftkv replace {trial.name} {member.removesuffix('-0')} --namespace={trial.kubectl.namespace}")
        trial.wait("the replacement", lambda: member not in trial.pods() and trial.matches_spec())
    assert result.errors == {}
    assert result.succeeded.keys() == {"put", "read", "watch", "lock"}
