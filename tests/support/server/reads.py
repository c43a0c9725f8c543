"""Reads a key from a running member."""

from __future__ import annotations

from raftkv_node.pb import rpc_pb2, rpc_pb2_grpc

from tests.support.server.processes import NodeProcess, channel


def get(node: NodeProcess, key: bytes, serializable: bool = False) -> bytes:
    with channel(node.endpoint) as connection:
        request = rpc_pb2.RangeRequest(key=key, serializable=serializable)
        answer = rpc_pb2_grpc.KVStub(connection).Range(request, timeout=20, wait_for_ready=True)
        return bytes(answer.kvs[0].value) if answer.kvs else b""
