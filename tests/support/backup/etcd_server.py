"""A real single-member etcd for backup tests."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from tests.support.machine import free_ports
from tests.support.server.etcd_process import EtcdProcess, etcd_programs
from tests.support.server.processes import wait_until


@contextmanager
def etcd(folder: Path, snapshot: Path | None = None, programs: Path | None = None) -> Iterator[EtcdProcess]:
    """Runs etcd for the duration of the block, restored from `snapshot` if one is given."""
    made = EtcdProcess("etcd", folder, *free_ports(2), programs=programs or etcd_programs())
    made.arguments = ["--initial-cluster", f"etcd={made.peer_url}", "--unsafe-no-fsync"]
    if snapshot is not None:
        made.restore(snapshot)
    made.start()
    try:
        wait_until("etcd", made.healthy)
        yield made
    finally:
        made.kill()
