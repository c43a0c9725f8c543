"""A real single-member etcd for backup tests."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from tests.support.machine import free_ports
from tests.support.server import etcd_process
from tests.support.server.etcd_process import EtcdProcess
from tests.support.server.processes import wait_until


def etcd_programs() -> Path:
    """Returns the directory of etcd, etcdctl and etcdutl. Skips the test if they are unavailable."""
    return etcd_process.etcd_programs()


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
