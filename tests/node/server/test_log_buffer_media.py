"""Members as processes with `--adr-medium`."""

from __future__ import annotations

import shutil
import signal
from pathlib import Path

import pytest
from raftkv_node.adr import EXIT_ABSENT

from tests.support.server.force_new_cluster import get, put
from tests.support.server.processes import NodeProcess, cluster, free_ports, wait_until
from tests.support.server.startup_errors import refused

NEVER_DRAIN = ("--adr-drain-interval=60s", "--adr-drain-size=100Mi")


def test_a_member_on_a_local_disk_recovers_a_kill_and_needs_its_buffer_until_a_clean_stop(tmp_path: Path) -> None:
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


@pytest.mark.parametrize("failure", [signal.SIGKILL, signal.SIGSTOP], ids=["closed connection", "frozen host"])
def test_memory_is_drained_while_a_voter_is_silent(tmp_path: Path, failure: int) -> None:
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
