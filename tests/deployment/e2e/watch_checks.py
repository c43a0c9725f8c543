"""Checks what a watcher receives when it resumes after a restore."""

from __future__ import annotations

import grpc
from raftkv_node.pb import rpc_pb2, rpc_pb2_grpc

from tests.deployment.e2e.kube import CLIENT_PORT


def first_response_after_resume(address: str, revision: int) -> rpc_pb2.WatchResponse:
    """Returns the first response with events or a cancellation from a watch that resumes at the revision."""
    with grpc.insecure_channel(f"{address}:{CLIENT_PORT}") as channel:
        create = rpc_pb2.WatchCreateRequest(key=b"/", range_end=b"0", start_revision=revision)
        request = rpc_pb2.WatchRequest(create_request=create)
        answers = rpc_pb2_grpc.WatchStub(channel).Watch(iter([request]), timeout=30, wait_for_ready=True)
        return next(one for one in answers if one.canceled or one.events)
