"""Helpers for tests that restart a member with --force-new-cluster."""

from __future__ import annotations

import subprocess

from raftkv_node.pb import rpc_pb2, rpc_pb2_grpc

from tests.support.server.processes import NodeProcess, channel

FLAG, ACCEPT = "--force-new-cluster", "--force-new-cluster-accept-loss"


def put(node: NodeProcess, key: bytes, value: bytes) -> int:
    """Puts a key and returns the revision."""
    with channel(node.endpoint) as connection:
        request = rpc_pb2.PutRequest(key=key, value=value)
        return int(rpc_pb2_grpc.KVStub(connection).Put(request, timeout=20, wait_for_ready=True).header.revision)


def get(node: NodeProcess, key: bytes) -> bytes:
    with channel(node.endpoint) as connection:
        request = rpc_pb2.RangeRequest(key=key)
        answer = rpc_pb2_grpc.KVStub(connection).Range(request, timeout=20, wait_for_ready=True)
        return bytes(answer.kvs[0].value) if answer.kvs else b""


def members(node: NodeProcess) -> tuple[int, list[int]]:
    """Returns the cluster ID and the member IDs."""
    with channel(node.endpoint) as connection:
        request = rpc_pb2.MemberListRequest()
        answer = rpc_pb2_grpc.ClusterStub(connection).MemberList(request, timeout=20, wait_for_ready=True)
        return answer.header.cluster_id, [one.ID for one in answer.members]


def run(node: NodeProcess, *flags: str) -> subprocess.CompletedProcess[str]:
    """Starts the member with extra flags, and waits for it to exit on its own."""
    return subprocess.run([*node.command(), *flags], capture_output=True, text=True, timeout=60, check=False)
