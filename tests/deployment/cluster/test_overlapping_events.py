"""Drains, graceful reboots, evictions, edits and operator restarts that overlap.

`python -m tests.deployment.cluster.real_cluster overlap` runs this file. Each seed gets a cluster of its own, and five
consecutive seeds cover every kind of log buffer.
"""

from __future__ import annotations

import itertools
import os
import random
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import grpc
from raftkv_node.pb import rpc_pb2, rpc_pb2_grpc

from tests.deployment.cluster import hosts
from tests.deployment.cluster.helpers import ONE_PER_HOST
from tests.deployment.cluster.routine_events import overlap, schedule
from tests.deployment.cluster.setup import ensure_workers, report, wait_for_operator
from tests.deployment.e2e.host_control import real_hosts
from tests.deployment.e2e.kube import CLIENT_PORT, Kubectl, ScenarioError, member_pods
from tests.deployment.e2e.media import LOCAL_CLAIM, LOCAL_DISK, MEMORY
from tests.deployment.e2e.secure_clients import client_of, tls_client
from tests.deployment.e2e.trials import DISK, PMEM_BUFFER, Trial
from tests.support.writer import Connect, insecure_channel

BUFFERS = (MEMORY, PMEM_BUFFER, DISK, LOCAL_CLAIM, LOCAL_DISK)
WORKERS = [hosts.worker_name(number) for number in range(1, 5)]
"""One more than there are members, so that a drained member can move."""
ROUNDS_PER_SEED = 2
_CALL_SECONDS = 3.0
_PROBE_INTERVAL_SECONDS = 1.0


def test_overlapping_routine_events_lose_no_write_and_no_member() -> None:
    deadline = time.monotonic() + float(os.environ["OVERLAP_SECONDS"])
    with real_hosts(len(WORKERS)) as kubectl:
        for seed in itertools.count(int(os.environ["OVERLAP_SEED"])):
            try:
                _run_seed(kubectl, seed)
            except Exception as error:
                error.add_note(
                    f"to repeat: python -m tests.deployment.cluster.real_cluster overlap --seed {seed} --seconds 0"
                )
                raise
            if time.monotonic() >= deadline:
                break


def _run_seed(kubectl: Kubectl, seed: int) -> None:
    chance, buffer = random.Random(seed), BUFFERS[seed % len(BUFFERS)]
    storage = {"storageClassName": chance.choice(("standard", "local")), "retentionPolicy": {"whenDeleted": "Delete"}}
    report(f"seed {seed}: {buffer}, storage class {storage['storageClassName']}")
    trial = Trial(
        kubectl,
        f"seed{seed}",
        logBuffer=buffer,
        storage=storage,
        scheduling=ONE_PER_HOST,
        nodeLossPolicy={},
    )
    trial.apply()
    with _rejecting_anonymous_calls(trial):
        trial.create()
        client, pods = client_of(kubectl, trial.name), sorted(trial.pods())
        with trial.under_more_writes():
            for _ in range(ROUNDS_PER_SEED):
                overlap(trial, schedule(chance, WORKERS, pods))
                ensure_workers(len(WORKERS))
                wait_for_operator()
                trial.wait("Ready without a recovery", lambda: _all_serve(trial, client) and trial.matches_spec())
                trial.check_no_member_replaced()
                trial.wait_for_writes()
    trial.remove()
    report(f"seed {seed} passed")


def _all_serve(trial: Trial, client: Connect) -> bool:
    """Returns whether every member serves a linearizable read. The status may be stale right after a reboot."""
    addresses = member_pods(trial.kubectl, trial.name).values()
    return len(addresses) == trial.replicas and not any(_read_error(client, address) for address in addresses)


def _read_error(connect: Connect, address: str, *, serializable: bool = False) -> str:
    """Reads a key from one member. Returns the error, or an empty string if the read succeeds."""
    request = rpc_pb2.RangeRequest(key=b"probe", serializable=serializable)
    with connect(f"{address}:{CLIENT_PORT}") as channel:
        try:
            rpc_pb2_grpc.KVStub(channel).Range(request, timeout=_CALL_SECONDS)
        except grpc.RpcError as error:
            return f"{error.code().name}: {error.details()}"
    return ""


@contextmanager
def _rejecting_anonymous_calls(trial: Trial) -> Iterator[None]:
    """Calls every member without credentials while the block runs, and checks that all calls fail.

    The reads are serializable, because a member can serve those before it has a leader.
    """
    trial.wait("the CA", lambda: bool(tls_client(trial.kubectl, trial.name)))
    anonymous, stop = tls_client(trial.kubectl, trial.name, anonymous=True), threading.Event()

    def probe() -> set[str]:
        errors = set()
        while not stop.wait(_PROBE_INTERVAL_SECONDS):
            try:
                members = member_pods(trial.kubectl, trial.name)
            except ScenarioError as error:
                report(f"cannot list the members: {error}")
                continue
            for (pod, address), connect in itertools.product(members.items(), (anonymous, insecure_channel)):
                errors.add(_read_error(connect, address, serializable=True))
                assert "" not in errors, f"{pod} served an anonymous read at {time.strftime('%X')}"
        return errors

    with ThreadPoolExecutor(1) as pool:
        probing = pool.submit(probe)
        try:
            yield
        finally:
            stop.set()
    assert any("user name is empty" in error for error in probing.result()), "no anonymous call reached a member"
