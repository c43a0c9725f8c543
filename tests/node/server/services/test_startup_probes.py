"""Liveness probes during the start of a member with a large database."""

from __future__ import annotations

import sys
from pathlib import Path

import pytest
from raftkv_node.server.services.startup_probes import MIN_PROGRESS_FAULTS, STALL_SECONDS, StartupProgress

from tests.support.polling import wait_until
from tests.support.server.processes import NodeProcess, free_ports


def test_the_liveness_probe_succeeds_while_a_slow_startup_makes_progress() -> None:
    progress = StartupProgress(0.0, 0)
    alive = [progress.is_alive(60.0 * minute, minute * MIN_PROGRESS_FAULTS) for minute in range(120)]
    assert alive == [False] * 5 + [True] * 115
    last_at, faults = 60.0 * 119, 120 * MIN_PROGRESS_FAULTS - 1
    assert progress.is_alive(last_at + STALL_SECONDS - 1, faults)
    assert not progress.is_alive(last_at + STALL_SECONDS, faults)


SLOW_MEMBER = """
import sys, time
from pathlib import Path
from raftkv_node.server import lifecycle
from raftkv_node.server.services import startup_probes
from raftkv_node.store.backend.contents import Contents

def load_meta(backend, original=Contents.load_meta):
    while not Path(sys.argv[1]).exists():
        time.sleep(0.05)
    return original(backend)

Contents.load_meta = load_meta
startup_probes.SLOW_START_SECONDS = startup_probes.LARGE_BYTES = 0
sys.exit(lifecycle.main(sys.argv[2:]))
"""


class SlowMember(NodeProcess):
    """A member whose database counts as large, and keeps loading until the file `loaded` exists."""

    def command(self) -> list[str]:
        return [sys.executable, "-c", SLOW_MEMBER, str(self.folder / "loaded"), *super().command()[2:]]


@pytest.mark.slow
def test_probes_on_the_metrics_port_report_live_but_not_ready_while_the_database_loads(tmp_path: Path) -> None:
    client_port, peer_port, metrics_port = free_ports(3)
    node = SlowMember("n1", tmp_path, client_port, peer_port)
    node.arguments = [
        "--initial-cluster",
        f"n1={node.peer_url}",
        f"--listen-metrics-urls=http://127.0.0.1:{metrics_port}",
    ]
    probe = NodeProcess("metrics", tmp_path, metrics_port, 0).get
    node.start()
    try:
        wait_until("liveness", lambda: probe("/livez") == (200, "ok\n"))
        wait_until("refusal", lambda: probe("/readyz") == (503, "the member is loading its database\n"))
        (tmp_path / "loaded").touch()
        wait_until("readiness", lambda: probe("/readyz")[0] == 200)
        wait_until("health", node.healthy)
    finally:
        node.kill()
