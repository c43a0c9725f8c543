"""Fixtures for a Kubernetes API server on a three-member RaftKV cluster. STORE=etcd uses etcd, for comparison."""

from __future__ import annotations

import os
from collections.abc import Iterator

import pytest

from tests.interop.control_plane.control_plane import COMPACTION_SECONDS, EVENT_SECONDS, ApiServer, programs, running
from tests.support.server.etcd_process import EtcdProcess
from tests.support.server.processes import Cluster, cluster


@pytest.fixture(scope="module")
def store(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """Three members."""
    programs()
    folder = tmp_path_factory.mktemp("store")
    if os.environ.get("STORE") != "etcd":
        with cluster(folder, 3, "adr") as made:
            yield made
        return
    with cluster(folder, 3, "disk", make=EtcdProcess) as made:
        yield made


@pytest.fixture(scope="module")
def api(store: Cluster, tmp_path_factory: pytest.TempPathFactory) -> Iterator[ApiServer]:
    """The API server, with a short Event TTL and a compaction every few seconds."""
    flags = (f"--event-ttl={EVENT_SECONDS}s", f"--etcd-compaction-interval={COMPACTION_SECONDS}s")
    server = ApiServer(tmp_path_factory.mktemp("api"), [one.endpoint for one in store.members], flags)
    with running(server):
        server.wait_ready()
        yield server
