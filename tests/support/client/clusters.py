"""Clusters for the Python client's tests. They run RaftKV, or a real etcd if CLIENT_TESTS=etcd.

CLIENT_TESTS may also be the path of an etcd binary.
"""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from raftkv_node.pb import rpc_pb2, rpc_pb2_grpc

from tests.support.server.processes import Cluster, NodeProcess, channel, cluster
from tools.debian import unpacked

ETCD = os.environ.get("CLIENT_TESTS", "")


class EtcdProcess(NodeProcess):
    """A member of a real etcd, which takes the same flags."""

    def command(self) -> list[str]:
        program = ETCD if "/" in ETCD else str(unpacked(("etcd-server", "etcd-client")) / "etcd")
        return [program, *super().command()[2:]]


Member = EtcdProcess if ETCD else NodeProcess


@contextmanager
def members(root: Path, size: int, *extra: str) -> Iterator[Cluster]:
    """A running cluster."""
    with cluster(root, size, "disk" if ETCD else "adr", extra, Member) as made:
        yield made


def endpoints(under_test: Cluster) -> list[str]:
    return [one.endpoint for one in under_test.members]


def compact(under_test: Cluster, revision: int) -> None:
    """Compacts the cluster's history at `revision`."""
    with channel(endpoints(under_test)[0]) as connection:
        rpc_pb2_grpc.KVStub(connection).Compact(rpc_pb2.CompactionRequest(revision=revision), timeout=10)
