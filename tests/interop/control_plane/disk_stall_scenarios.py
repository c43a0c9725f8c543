"""Kubernetes' API server and controller manager run while the data volumes of all three members complete no write.

The scenarios print the table for docs/reference/performance.md. They require root.
"""

from __future__ import annotations

import tempfile
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial
from http.client import HTTPException
from pathlib import Path

import pytest

from benchmarks.etcd_binary import etcd_directory
from benchmarks.security import Security
from tests.interop.control_plane.control_plane import START_SECONDS, ApiServer, Process, running
from tests.interop.control_plane.stalling_disk import StallingDisk, can_stall_disks, stalling_disk
from tests.support.polling import wait_until
from tests.support.server.etcd_process import EtcdProcess
from tests.support.server.processes import Cluster, NodeProcess

pytestmark = pytest.mark.skipif(not can_stall_disks(), reason="needs root, loop devices, mkfs.ext4 and fsfreeze")

STALL_SECONDS = 30
_WRITES_PER_SECOND = 3
_WRITE_TIMEOUT_SECONDS = 5
_WRITES = (STALL_SECONDS - _WRITE_TIMEOUT_SECONDS) * _WRITES_PER_SECOND
"""The last write times out before the stall ends."""
_USABLE_BUFFER_SHARE = 0.9
"""Proposals wait when the log buffer is this full."""
_CONFIG_MAPS = "/api/v1/namespaces/default/configmaps"


@dataclass(frozen=True)
class Store:
    """A store and the place of its log. In `flags`, {disk} and {memory} are directories that do not stall."""

    title: str
    durability: str
    flags: tuple[str, ...] = ()
    is_etcd: bool = False
    has_log_buffer: bool = False


STORES = {
    "etcd": Store("etcd", "power loss", is_etcd=True),
    "etcd-wal-dir": Store("etcd, `--wal-dir` on a healthy disk", "power loss", ("--wal-dir={disk}/wal",), is_etcd=True),
    "disk-mode": Store("RaftKV, disk mode", "power loss"),
    "local-disk": Store(
        "RaftKV, `LocalDisk` on that healthy disk",
        "kernel crash, or power loss with `survivesPowerLoss`",
        ("--adr-medium=local-disk", "--adr-path={disk}"),
        has_log_buffer=True,
    ),
    "memory": Store(
        "RaftKV, `Memory`", "process crash", ("--adr-medium=memory", "--adr-path={memory}"), has_log_buffer=True
    ),
}


@pytest.fixture(scope="module")
def table() -> Iterator[list[str]]:
    lines = [
        "| store | durability | successful writes | slowest of them | controller manager | log buffer lasts |",
        "| --- | --- | ---: | ---: | --- | --- |",
    ]
    yield lines
    print("", *lines, sep="\n")


@contextmanager
def _members(store: Store, directory: Path, volume: Path, security: Security) -> Iterator[list[NodeProcess]]:
    """Runs three members, whose clients log in with a certificate. Their output goes to the healthy disk."""
    flags = tuple(security.flags())
    make = partial(EtcdProcess, programs=etcd_directory()) if store.is_etcd else NodeProcess
    flags += () if store.is_etcd else ("--minimum-durability=process",)
    cluster = Cluster(directory, 3, None, flags, partial(make, tls_context=security.context()))
    with tempfile.TemporaryDirectory(dir="/dev/shm") as memory:
        for member in cluster.members:
            member.arguments.append(f"--data-dir={volume / member.name}")
            places = {"disk": member.folder, "memory": tempfile.mkdtemp(dir=memory)}
            member.arguments += [flag.format_map(places) for flag in store.flags]
        try:
            cluster.start()
            security.enable_auth(cluster.leader().endpoint)
            yield cluster.members
        finally:
            cluster.kill_all()


@contextmanager
def _control_plane(
    directory: Path, members: list[NodeProcess], security: Security
) -> Iterator[tuple[ApiServer, Process]]:
    """Runs the API server, and a controller manager with the default leader election."""
    user = security.user_certificate
    login = (f"--etcd-cafile={security.ca_file}", f"--etcd-certfile={user.cert}", f"--etcd-keyfile={user.key}")
    api = ApiServer(directory / "api", [f"https://{member.endpoint}" for member in members], login)
    flags = [f"--kubeconfig={api.kubectl.kubeconfig}", "--secure-port=0", f"--flex-volume-plugin-dir={directory}/flex"]
    manager = Process("kube-controller-manager", directory, flags)
    with running(api):
        api.wait_ready()
        with running(manager):
            created = f"{_CONFIG_MAPS}/kube-root-ca.crt"
            wait_until("the controllers", lambda: api.call("GET", created)[0] == 200, START_SECONDS, interval_seconds=1)
            yield api, manager


def _write(api: ApiServer) -> float | None:
    """Creates a ConfigMap. Returns the duration, or None if that fails."""
    body, began = {"metadata": {"generateName": "stall-"}, "data": {"value": "v" * 1000}}, time.monotonic()
    try:
        status, _ = api.call("POST", f"{_CONFIG_MAPS}?timeout={_WRITE_TIMEOUT_SECONDS}s", body)
    except (ConnectionError, HTTPException):  # At the timeout, the API server may abort its response.
        return None
    return time.monotonic() - began if status == 201 else None


def _write_during_stall(api: ApiServer, manager: Process) -> tuple[list[float], float | None]:
    """Returns the durations of the successful writes, and the time after which the controller manager exited."""
    began, exited_after, writes = time.monotonic(), None, []
    with ThreadPoolExecutor(_WRITES) as pool:
        for step in range(1, STALL_SECONDS * _WRITES_PER_SECOND + 1):
            if step <= _WRITES:
                writes.append(pool.submit(_write, api))
            time.sleep(max(0.0, began + step / _WRITES_PER_SECOND - time.monotonic()))
            if exited_after is None and not manager.is_running:
                exited_after = time.monotonic() - began
    return [seconds for write in writes if (seconds := write.result()) is not None], exited_after


def _buffer_lifetime(member: NodeProcess, used_before_bytes: float) -> str:
    """Extrapolates the growth of a log buffer during the stall."""
    assert member.metric("adr_drain_stalled") == 1, "the volume has not stalled"
    size_bytes, grown_bytes = (
        member.metric("adr_ring_size_bytes"),
        member.metric("adr_ring_used_bytes") - used_before_bytes,
    )
    minutes = _USABLE_BUFFER_SHARE * size_bytes / grown_bytes * STALL_SECONDS / 60
    return f"{minutes:.0f} minutes with {size_bytes / (1 << 20):.0f} MiB"


@pytest.fixture
def disk(tmp_path: Path) -> Iterator[StallingDisk]:
    with stalling_disk(tmp_path) as mounted:
        yield mounted


@pytest.mark.parametrize("store", STORES.values(), ids=STORES)
def test_kubernetes_keeps_writing_during_a_disk_stall_if_it_has_log_buffers(
    store: Store, disk: StallingDisk, tmp_path: Path, table: list[str]
) -> None:
    security = Security(tmp_path, by_certificate=True)
    with (
        _members(store, tmp_path, disk.volume, security) as members,
        _control_plane(tmp_path, members, security) as (api, manager),
    ):
        with disk.stalled(2 * STALL_SECONDS):
            used_bytes = members[0].metric("adr_ring_used_bytes") if store.has_log_buffer else 0
            durations, exited_after = _write_during_stall(api, manager)
            lifetime = _buffer_lifetime(members[0], used_bytes) if store.has_log_buffer else ""
        slowest = f"{max(durations) * 1000:.0f} ms" if durations else ""
        outcome = "kept running" if exited_after is None else f"exited after {exited_after:.0f} s"
        cells = (store.title, store.durability, f"{len(durations)} of {_WRITES}", slowest, outcome, lifetime)
        table.append(f"| {' | '.join(cells)} |")

        wait_until("a write after the stall", lambda: _write(api), START_SECONDS)
        names = [item["metadata"]["name"] for item in api.call("GET", _CONFIG_MAPS)[1]["items"]]
        assert sum(name.startswith("stall-") for name in names) > len(durations)
        if store.has_log_buffer:
            assert len(durations) == _WRITES
            manager.check_running()
        else:
            assert exited_after is not None, "the stall did not reach the controller manager"
            assert store.flags or not durations, "a write was acknowledged although no log could be flushed"
