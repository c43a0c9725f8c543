"""Clients behind the Service survive a member that goes silent without closing their connections.

CLIENT_KINDS adds other kinds of clients for comparison, such as `go-defaults,go-autosync`. They are only measured.
"""

from __future__ import annotations

import os
import signal
import socket
import time
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

import pytest

from tests.deployment.cluster import hosts
from tests.deployment.cluster.clients import Clients, client_pod
from tests.deployment.cluster.helpers import ONE_PER_HOST, restarting
from tests.deployment.cluster.setup import WORKERS, report, wait_for_operator
from tests.deployment.e2e.host_control import pod_processes, real_hosts
from tests.deployment.e2e.kube import CLIENT_PORT, Kubectl
from tests.deployment.e2e.trials import Trial
from tests.support.connection_guide import advised_ttl_seconds

TTL_SECONDS = {"go": advised_ttl_seconds(), "grpcio": advised_ttl_seconds(), "raftkv": 10}
COMPARED = dict.fromkeys(filter(None, os.environ.get("CLIENT_KINDS", "").split(",")), advised_ttl_seconds())
WRITERS = IDLE = 15
"""Clients of each kind. An idle client detects the fault later, when it next renews its lease."""
FROZEN_SECONDS = 45
"""Longer than every TTL, and shorter than the liveness probe's limit."""
_ESTABLISHED = "01"


@pytest.fixture
def kubectl() -> Iterator[Kubectl]:
    """A namespace for one test. The hosts are repaired afterwards."""
    with real_hosts(WORKERS) as inside:
        yield inside


def _connections(trial: Trial, pod: str) -> Counter[str]:
    """Counts a member's client connections by their remote address."""
    (process,) = pod_processes(trial.kubectl, pod, "raftkv node ")
    rows = (line.split()[1:4] for line in Path(f"/proc/{process}/net/tcp").read_text().splitlines()[1:])
    return Counter(
        socket.inet_ntoa(bytes.fromhex(remote[:8])[::-1])
        for local, remote, state in rows
        if state == _ESTABLISHED and local.endswith(f":{CLIENT_PORT:04X}")
    )


def _is_in_service(trial: Trial, pod: str) -> bool:
    slices = trial.kubectl.get("endpointslices", f"--selector=kubernetes.io/service-name={trial.name}")["items"]
    endpoints = [endpoint for one in slices for endpoint in one["endpoints"] or ()]
    return any(endpoint["targetRef"]["name"] == pod and endpoint["conditions"]["ready"] for endpoint in endpoints)


@contextmanager
def _power_loss(trial: Trial, pod: str) -> Iterator[None]:
    host = trial.host_of(pod)
    with restarting(trial, host), hosts.powered_off(host):
        began = time.monotonic()
        trial.wait("the member's removal from the Service", lambda: not _is_in_service(trial, pod))
        report(f"the Service listed {pod} for {time.monotonic() - began:.0f} s")
        time.sleep(advised_ttl_seconds())  # A lease that is no longer renewed expires meanwhile.
        yield
    wait_for_operator()


@contextmanager
def _freeze(trial: Trial, pod: str) -> Iterator[None]:
    """Stops the member's process. Its kernel still acknowledges packets, so only a ping detects the fault."""
    (process,) = pod_processes(trial.kubectl, pod, "raftkv node ")
    os.kill(process, signal.SIGSTOP)
    try:
        time.sleep(FROZEN_SECONDS)
        yield
    finally:
        with suppress(ProcessLookupError):  # The liveness probe has restarted it.
            os.kill(process, signal.SIGCONT)


def _summary(clients: Clients, connections: int) -> str:
    outcomes = clients.outcomes
    gaps = sorted(round(one.longest_gap_seconds, 1) for one in outcomes if one.puts)
    return (
        f"{connections} connections lost. Of {len(outcomes)} clients, {sum(one.works for one in outcomes)} work and "
        f"{sum(one.holds_lease for one in outcomes)} hold their leases. Gaps in seconds: {gaps}"
    )


def test_clients_keep_their_leases_and_locks_when_a_member_goes_silent(new_cluster: Callable[..., Trial]) -> None:
    trial = new_cluster("silent", consensus={}, scheduling=ONE_PER_HOST)
    trial.create()
    failures = []
    for fault, role in ((_power_loss, "leader"), (_power_loss, "follower"), (_freeze, "leader")):
        trial.wait("all members", trial.matches_spec)
        neighbour, follower = trial.followers()
        victim, host = trial.leader() if role == "leader" else follower, trial.host_of(neighbour)
        # Each fault gets new clients, because earlier ones have left the members that failed.
        with ExitStack() as running:
            pods = {
                kind: running.enter_context(
                    client_pod(trial, kind, writers=WRITERS, idle=IDLE, ttl_seconds=ttl, host=host)
                )
                for kind, ttl in (TTL_SECONDS | COMPARED).items()
            }
            connections = _connections(trial, victim)
            with fault(trial, victim):
                running.close()  # The member's return must not be what repairs a client.
                title = f"{fault.__name__.lstrip('_')} of the {role}, at a load of {os.getloadavg()[0]:.0f}"
        for kind, clients in pods.items():
            summary = f"{title}, {kind}: {_summary(clients, connections[clients.address])}"
            report(summary)
            survived = all(one.works and one.holds_lease for one in clients.outcomes)
            if kind in TTL_SECONDS and not (connections[clients.address] and survived):
                failures.append(summary)
    assert failures == []
