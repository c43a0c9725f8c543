"""Clusters for the Python client's tests. They run RaftKV, or a real etcd if CLIENT_TESTS=etcd.

CLIENT_TESTS may also be the path of a binary named etcd.
"""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path

from raftkv_node.pb import rpc_pb2, rpc_pb2_grpc

from tests.support.server.etcd_process import EtcdProcess
from tests.support.server.processes import Cluster, NodeProcess, channel, cluster

ETCD = os.environ.get("CLIENT_TESTS", "")
_etcd = partial(EtcdProcess, programs=Path(ETCD).parent) if "/" in ETCD else EtcdProcess
make_member = _etcd if ETCD else NodeProcess


@contextmanager
def members(root: Path, size: int, *extra: str) -> Iterator[Cluster]:
    """A running cluster."""
    with cluster(root, size, "disk" if ETCD else "adr", extra, make_member) as made:
        yield made


def endpoints(under_test: Cluster) -> list[str]:
    return [one.endpoint for one in under_test.members]


def write_binding(directory: Path, **files: str) -> Path:
    """Writes files of a mounted user Secret, and returns the directory."""
    directory.mkdir(exist_ok=True)
    for name, text in files.items():
        (directory / name).write_text(text)
    return directory


def for_cluster(example: str, under_test: Cluster, directory: Path) -> str:
    """Returns an example of the manual with the cluster's endpoints, and with a Secret below `directory`."""
    uri = ",".join(f"http://{endpoint}" for endpoint in endpoints(under_test))
    binding = write_binding(directory / "binding", uri=uri, username="app", password="unused")
    return example.replace("/bindings/demo", str(binding))


def watchers(under_test: Cluster) -> int:
    """Returns the number of watches on all members."""
    return int(sum(one.metric("etcd_debugging_mvcc_watcher_total") for one in under_test.members))


def compact(under_test: Cluster, revision: int) -> None:
    """Compacts the cluster's history at `revision`."""
    with channel(endpoints(under_test)[0]) as connection:
        rpc_pb2_grpc.KVStub(connection).Compact(rpc_pb2.CompactionRequest(revision=revision), timeout=10)
