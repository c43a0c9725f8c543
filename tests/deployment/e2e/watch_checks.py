"""Checks what a watcher receives when it resumes after a restore."""

from __future__ import annotations

from raftkv_node.pb import rpc_pb2, rpc_pb2_grpc

from tests.deployment.e2e.kube import Kubectl, service_address
from tests.deployment.e2e.secure_clients import client_of


def first_response_after_resume(kubectl: Kubectl, name: str, revision: int) -> rpc_pb2.WatchResponse:
    """Returns the first response with events or a cancellation from a watch that resumes at the revision."""
    with client_of(kubectl, name)(service_address(kubectl, name)) as channel:
        create = rpc_pb2.WatchCreateRequest(key=b"/", range_end=b"0", start_revision=revision)
        request = rpc_pb2.WatchRequest(create_request=create)
        answers = rpc_pb2_grpc.WatchStub(channel).Watch(iter([request]), timeout=30, wait_for_ready=True)
        return next(one for one in answers if one.canceled or one.events)
