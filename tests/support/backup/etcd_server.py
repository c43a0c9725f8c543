"""A real etcd of one member, for the tests of backups."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.support.machine import free_ports
from tests.support.server import etcd_process
from tests.support.server.etcd_process import EtcdProcess
from tests.support.server.processes import wait_until
from tools.debian import PackageUnavailable


def etcd_programs() -> Path:
    """The folder of etcd, etcdctl and etcdutl; the test is skipped where they are not to be had."""
    try:
        return etcd_process.etcd_programs()
    except PackageUnavailable as error:
        pytest.skip(str(error))


@contextmanager
def etcd(folder: Path, snapshot: Path | None = None, programs: Path | None = None) -> Iterator[EtcdProcess]:
    """One that runs, until the end of the block; with a snapshot, on what that holds."""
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
