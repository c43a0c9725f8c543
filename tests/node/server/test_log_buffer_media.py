"""Members as processes with `--adr-medium`."""

from __future__ import annotations

import shutil
import signal
import sys
import tomllib
from pathlib import Path

import pytest
from raftkv_node.adr.errors import EXIT_ABSENT
from raftkv_node.adr.manifest import State, read_manifest

from tests.support.polling import wait_until
from tests.support.server.force_new_cluster import get, put
from tests.support.server.processes import NodeProcess, cluster, free_ports
from tests.support.server.startup_errors import refused

pytestmark = pytest.mark.slow

NEVER_DRAIN = ("--adr-drain-interval=60s", "--adr-drain-size=100Mi")
EVICTED_WHILE_LOADING = """
import signal, sys
from raftkv_node.server import lifecycle
from raftkv_node.store.backend.contents import Contents

def load_meta(backend, original=Contents.load_meta):
    signal.raise_signal(signal.SIGTERM)
    return original(backend)

Contents.load_meta = load_meta
sys.exit(lifecycle.main(sys.argv[1:]))
"""
EVICTED_WHILE_IMPORTING = """
import os, signal, sys

def evict(event, arguments):
    if event == "import" and arguments[0] in ("importlib.metadata", "raftkv_node.cli"):
        os.kill(os.getpid(), signal.SIGTERM)

sys.addaudithook(evict)
from {} import {} as main
sys.exit(main())
"""


class EvictedWhileImporting(NodeProcess):
    """A member that receives SIGTERM at the first slow import of the `raftkv` executable."""

    def command(self) -> list[str]:
        project = tomllib.loads((Path(__file__).parents[3] / "pyproject.toml").read_text())["project"]
        script = EVICTED_WHILE_IMPORTING.format(*project["scripts"]["raftkv"].split(":"))
        return [sys.executable, "-c", script, *super().command()[1:]]


class EvictedWhileLoading(NodeProcess):
    """A member that receives SIGTERM after it has opened its log, and before it serves."""

    def command(self) -> list[str]:
        return [sys.executable, "-c", EVICTED_WHILE_LOADING, *super().command()[2:]]


def test_a_local_disk_log_buffer_is_required_after_a_kill_but_not_after_a_clean_stop(tmp_path: Path) -> None:
    node = NodeProcess("n1", tmp_path / "n1", *free_ports(2))
    buffer, away = tmp_path / "buffer", tmp_path / "away"
    buffer.mkdir()
    in_disk_mode = ["--initial-cluster", f"n1={node.peer_url}", "--minimum-durability=process"]
    node.arguments = [*in_disk_mode, f"--adr-path={buffer}", "--adr-medium=local-disk", "--adr-size=4Mi", *NEVER_DRAIN]
    try:
        node.start()
        wait_until("healthy member", node.healthy)
        put(node, b"key", b"undrained")
        assert "local-disk" in node.log_text()
        assert node.metric("adr_drain_lag_seconds") > 0
        assert node.metric("etcd_disk_wal_fsync_duration_seconds_count") > 0
        node.kill()
        buffer.rename(away)
        buffer.mkdir()
        refused(node, EXIT_ABSENT, "is missing")
        away.rename(buffer)
        node.start()
        wait_until("healthy member", node.healthy)
        put(node, b"second", b"drained at the stop")
        assert node.stop() == 0
        shutil.rmtree(buffer)
        node.arguments = in_disk_mode
        node.start()
        wait_until("healthy member", node.healthy)
        assert (get(node, b"key"), get(node, b"second")) == (b"undrained", b"drained at the stop")
    finally:
        if node.running:
            node.kill()


def test_a_member_that_is_evicted_during_its_start_closes_its_in_memory_log_buffer_cleanly(tmp_path: Path) -> None:
    node = EvictedWhileLoading("n1", tmp_path / "n1", *free_ports(2))
    node.arguments = [
        *("--initial-cluster", f"n1={node.peer_url}", "--minimum-durability=process"),
        *(f"--adr-path={tmp_path}", "--adr-medium=memory", "--adr-size=4Mi"),
    ]
    node.start()
    try:
        assert node.wait() == 0, node.log_text()
    finally:
        node.kill()
    manifest = read_manifest(node.data_dir)
    assert manifest is not None
    assert manifest.state == State.CLEAN


@pytest.mark.parametrize("evicted_class", [EvictedWhileImporting, EvictedWhileLoading])
def test_an_evicted_member_closes_its_in_memory_log_buffer_without_waiting_for_its_database_to_load(
    tmp_path: Path, evicted_class: type[NodeProcess]
) -> None:
    """Loading a large database takes longer than the pod's grace period."""
    buffer = tmp_path / "buffer"
    buffer.mkdir()
    ports = free_ports(2)
    node, evicted = NodeProcess("n1", tmp_path / "n1", *ports), evicted_class("n1", tmp_path / "n1", *ports)
    node.arguments = evicted.arguments = [
        *("--initial-cluster", f"n1={node.peer_url}", "--minimum-durability=process"),
        *(f"--adr-path={buffer}", "--adr-medium=memory", "--adr-size=4Mi"),
    ]
    try:
        node.start()
        wait_until("healthy member", node.healthy)
        put(node, b"key", b"acknowledged")
        node.kill()
        evicted.start()
        assert evicted.wait() == 0, evicted.log_text()
        assert "stopped before the database was loaded" in evicted.log_text()
        shutil.rmtree(buffer)
        buffer.mkdir()
        node.start()
        wait_until("healthy member", node.healthy)
        assert get(node, b"key") == b"acknowledged"
    finally:
        node.kill()
        evicted.kill()


@pytest.mark.parametrize("failure", [signal.SIGKILL, signal.SIGSTOP], ids=["closed connection", "frozen host"])
def test_an_in_memory_log_buffer_is_flushed_to_disk_early_while_a_voter_is_unresponsive(
    tmp_path: Path, failure: int
) -> None:
    with cluster(tmp_path, 3, "adr", ("--adr-medium=memory", *NEVER_DRAIN)) as made:
        leader = made.leader()
        silent, follower = (one for one in made.members if one is not leader)
        silent.signal(failure)
        put(leader, b"key", b"value")
        # The timeout is shorter than the drain interval, so the regular drain cannot satisfy the condition.
        wait_until(
            "a drained buffer",
            lambda: any(one.metric("adr_drain_lag_bytes") == 0 for one in (leader, follower)),
            seconds=30,
        )
