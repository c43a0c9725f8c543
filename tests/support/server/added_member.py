"""Adds a member to a running standalone cluster."""

from __future__ import annotations

from raftkv_node.pb import rpc_pb2, rpc_pb2_grpc

from tests.support.machine import free_ports
from tests.support.server.processes import Cluster, NodeProcess, channel


def add_member(cluster: Cluster, *, is_learner: bool) -> NodeProcess:
    """Adds a member through the first one and starts it, without waiting for it to join."""
    first, name = cluster.members[0], f"n{len(cluster.members) + 1}"
    added = NodeProcess(name, first.folder.with_name(name), *free_ports(2))
    with channel(first.endpoint) as connection:
        request = rpc_pb2.MemberAddRequest(peerURLs=[added.peer_url], isLearner=is_learner)
        rpc_pb2_grpc.ClusterStub(connection).MemberAdd(request, timeout=20)
    cluster.members.append(added)
    added.arguments = ["--initial-cluster", cluster.initial_cluster(), "--initial-cluster-state", "existing"]
    added.start()
    return added
