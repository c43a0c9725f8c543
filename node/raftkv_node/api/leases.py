"""Decodes and validates lease requests, and builds the payloads to propose."""

from __future__ import annotations

from collections.abc import Callable, Sequence

from google.protobuf.message import DecodeError

from raftkv_node.api.kv import Admitted
from raftkv_node.pb import rpc_pb2
from raftkv_node.store.errors import LEASE_TTL_TOO_LARGE, MALFORMED_REQUEST
from raftkv_node.store.lease.apply import MAX_TTL_SECONDS


def admit_grants(
    call_ids: Sequence[int], payloads: Sequence[bytes], min_ttl_seconds: int, new_id: Callable[[], int]
) -> tuple[Admitted, Admitted]:
    """Validates a batch of LeaseGrant requests and raises each TTL to at least `min_ttl_seconds`.

    Returns two groups: grants whose id was generated here, and grants whose id the client chose. All errors are in the
    first group.
    """
    generated, chosen = Admitted([], [], []), Admitted([], [], [])
    for call_id, payload in zip(call_ids, payloads, strict=True):
        try:
            request = rpc_pb2.LeaseGrantRequest.FromString(payload)
        except DecodeError:
            generated.errors.append((call_id, MALFORMED_REQUEST))
            continue
        if request.TTL > MAX_TTL_SECONDS:
            generated.errors.append((call_id, LEASE_TTL_TOO_LARGE))
            continue
        admitted = chosen if request.ID else generated
        granted = rpc_pb2.LeaseGrantRequest(ID=request.ID or new_id(), TTL=max(request.TTL, min_ttl_seconds))
        admitted.call_ids.append(call_id)
        admitted.payloads.append(granted.SerializeToString())
    return generated, chosen


def admit_revocations(call_ids: Sequence[int], payloads: Sequence[bytes]) -> Admitted:
    """Validates a batch of LeaseRevoke requests. Whether the lease exists is checked when they are applied."""
    admitted = Admitted([], [], [])
    for call_id, payload in zip(call_ids, payloads, strict=True):
        try:
            request = rpc_pb2.LeaseRevokeRequest.FromString(payload)
        except DecodeError:
            admitted.errors.append((call_id, MALFORMED_REQUEST))
            continue
        admitted.call_ids.append(call_id)
        # Re-encode to drop unknown fields, which could make the request too large for the log buffer.
        admitted.payloads.append(rpc_pb2.LeaseRevokeRequest(ID=request.ID).SerializeToString())
    return admitted
