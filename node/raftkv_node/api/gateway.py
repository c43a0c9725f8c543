"""The HTTP paths of etcd's JSON gateway, and the RPC that each one maps to.

The engine implements the gateway itself (``node/native/src/transport/clients/gateway.rs``). All of etcd's paths
are listed. If an RPC is not served, the engine responds as etcd does for UNIMPLEMENTED.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

from google.protobuf.descriptor_pb2 import FileDescriptorSet

from raftkv_node.api.methods import AUTH, CLUSTER, ELECTION, KV, LEASE, LOCKS, MAINTENANCE, WATCH, Method

_ROOTS: Final = ("/v3/", "/v3beta/")
_ROUTES: Final[Mapping[str, tuple[str, Mapping[str, str]]]] = {
    "kv/": (
        KV,
        {"range": "Range", "put": "Put", "deleterange": "DeleteRange", "txn": "Txn", "compaction": "Compact"},
    ),
    "": (WATCH, {"watch": "Watch"}),
    "lease/": (
        LEASE,
        {
            "grant": "LeaseGrant",
            "revoke": "LeaseRevoke",
            "keepalive": "LeaseKeepAlive",
            "timetolive": "LeaseTimeToLive",
            "leases": "LeaseLeases",
        },
    ),
    "kv/lease/": (LEASE, {"revoke": "LeaseRevoke", "timetolive": "LeaseTimeToLive", "leases": "LeaseLeases"}),
    "cluster/member/": (
        CLUSTER,
        {
            "add": "MemberAdd",
            "remove": "MemberRemove",
            "update": "MemberUpdate",
            "list": "MemberList",
            "promote": "MemberPromote",
        },
    ),
    "maintenance/": (
        MAINTENANCE,
        {
            "alarm": "Alarm",
            "status": "Status",
            "defragment": "Defragment",
            "hash": "Hash",
            "hashkv": "HashKV",
            "snapshot": "Snapshot",
            "transfer-leadership": "MoveLeader",
            "downgrade": "Downgrade",
        },
    ),
    "auth/": (
        AUTH,
        {"enable": "AuthEnable", "disable": "AuthDisable", "status": "AuthStatus", "authenticate": "Authenticate"},
    ),
    "auth/user/": (
        AUTH,
        {
            "add": "UserAdd",
            "get": "UserGet",
            "list": "UserList",
            "delete": "UserDelete",
            "changepw": "UserChangePassword",
            "grant": "UserGrantRole",
            "revoke": "UserRevokeRole",
        },
    ),
    "auth/role/": (
        AUTH,
        {
            "add": "RoleAdd",
            "get": "RoleGet",
            "list": "RoleList",
            "delete": "RoleDelete",
            "grant": "RoleGrantPermission",
            "revoke": "RoleRevokePermission",
        },
    ),
    "lock/": (LOCKS, {"lock": "Lock", "unlock": "Unlock"}),
    "election/": (
        ELECTION,
        {
            "campaign": "Campaign",
            "proclaim": "Proclaim",
            "leader": "Leader",
            "observe": "Observe",
            "resign": "Resign",
        },
    ),
}
"""Maps each path prefix to its gRPC service, and each final path segment to an RPC name."""


def routes() -> list[tuple[str, str]]:
    """Returns (HTTP path, gRPC method path) for every gateway route."""
    return [
        (f"{root}{prefix}{name}", f"/{service}/{rpc}")
        for root in _ROOTS
        for prefix, (service, names) in _ROUTES.items()
        for name, rpc in names.items()
    ]


def descriptors() -> bytes:
    """Returns a serialized `FileDescriptorSet` of the proto files of all served gateway RPCs, with dependencies."""
    files: dict[str, Any] = {}

    def add(file: Any) -> None:
        if file.name not in files:
            for needed in file.dependencies:
                add(needed)
            files[file.name] = file

    rpcs = {rpc for _, rpc in routes()}
    for method in Method:
        if method.path in rpcs:
            add(method.request.DESCRIPTOR.file)
    found = FileDescriptorSet()
    for file in files.values():
        file.CopyToProto(found.file.add())
    return found.SerializeToString()
