"""Fences an etcd or RaftKV cluster: makes it reject writes, so that the next read returns its final state.

etcd has no read-only mode, but its CORRUPT alarm rejects all changes to keys and leases, and takes effect in log order.
Reads, watches and lease keep-alives continue to work.
"""

from __future__ import annotations

from typing import Final

from raftkv_node.pb import rpc_pb2, rpc_pb2_grpc
from raftkv_node.remote.client import Remote
from raftkv_node.store.apply.alarms import FENCE

FENCE_MEMBER_ID: Final = FENCE
"""The member ID under which the alarm is raised by default. No member has this ID, so the alarm is recognizable.

An alarm under another ID is a separate fence. The cluster rejects writes while any fence is active.
"""
MOVED_PREFIX: Final = 0x4D4F56
"""The top 24 bits of the ID of a fence whose cluster is being replaced by a replica cluster.

The operator and the alerts recognize it. Unlike under `FENCE_MEMBER_ID`, the members become unready, because their data
is about to be outdated.
"""
_FIELD_BITS: Final = 20


def moved_fence(replica_id: int = 0, claim: int = 0) -> int:
    """Returns the ID of the fence for a replica cluster's claim. Other replica clusters and claims get other IDs."""
    replica_bits, claim_bits = replica_id >> (64 - _FIELD_BITS), claim % (1 << _FIELD_BITS)
    return (MOVED_PREFIX << _FIELD_BITS | replica_bits) << _FIELD_BITS | claim_bits


def _alarm(remote: Remote, action: int, member: int = 0) -> rpc_pb2.AlarmResponse:
    alarm = rpc_pb2.AlarmRequest(memberID=member, alarm=rpc_pb2.CORRUPT, action=action)  # type: ignore[arg-type]
    response: rpc_pb2.AlarmResponse = remote.call(rpc_pb2_grpc.MaintenanceStub, "Alarm", alarm)
    return response


def fences(remote: Remote) -> list[int]:
    """Returns the member IDs of the cluster's active alarms."""
    return [alarm.memberID for alarm in _alarm(remote, rpc_pb2.AlarmRequest.GET).alarms]


def raise_fence(remote: Remote, member: int = FENCE_MEMBER_ID) -> None:
    """Makes the cluster reject all writes. After a `RemoteError`, the fence may or may not be active."""
    _alarm(remote, rpc_pb2.AlarmRequest.ACTIVATE, member)


def lift_fence(remote: Remote, member: int = FENCE_MEMBER_ID) -> None:
    """Removes the fence. Writes succeed again unless another alarm is active."""
    _alarm(remote, rpc_pb2.AlarmRequest.DEACTIVATE, member)
