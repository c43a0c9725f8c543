"""The RPC registry, with one row for each RPC that is served.

Routing, metrics, forwarding between members and the reference documentation are derived from it. A unary RPC is handled
by the service method of the same name (`server/services/unary.py`).

RPCs that are in the proto files but have no row are not registered. The engine answers them with UNIMPLEMENTED.
"""

from __future__ import annotations

from collections.abc import Mapping
from enum import IntEnum
from typing import Final

from google.protobuf.message import Message

from raftkv_node.pb import admin_pb2, election_pb2, health_pb2, lock_pb2, rpc_pb2

KV: Final = "etcdserverpb.KV"
WATCH: Final = "etcdserverpb.Watch"
LEASE: Final = "etcdserverpb.Lease"
CLUSTER: Final = "etcdserverpb.Cluster"
MAINTENANCE: Final = "etcdserverpb.Maintenance"
AUTH: Final = "etcdserverpb.Auth"
LOCKS: Final = "v3lockpb.Lock"
ELECTION: Final = "v3electionpb.Election"
HEALTH: Final = "grpc.health.v1.Health"
ADMIN: Final = "raftkv.admin.v1.Admin"

UNARY: Final = "unary"
SERVER_STREAM: Final = "server_stream"
BIDI_STREAM: Final = "bidi_stream"

READS: Final = False
WRITES: Final = True
"""Marks an RPC that changes the data or state of the cluster or the member."""


class Method(IntEnum):
    """A served RPC. Its value is the number by which the engine identifies it.

    Members also use these numbers to forward calls to each other, so a number is never changed or reused.
    """

    RANGE = 1, KV, "Range", rpc_pb2.RangeRequest, READS
    PUT = 2, KV, "Put", rpc_pb2.PutRequest, WRITES
    DELETE_RANGE = 3, KV, "DeleteRange", rpc_pb2.DeleteRangeRequest, WRITES
    TXN = 4, KV, "Txn", rpc_pb2.TxnRequest, WRITES
    COMPACT = 5, KV, "Compact", rpc_pb2.CompactionRequest, WRITES
    WATCH = 6, WATCH, "Watch", rpc_pb2.WatchRequest, READS, BIDI_STREAM
    MEMBER_LIST = 7, CLUSTER, "MemberList", rpc_pb2.MemberListRequest, READS
    MEMBER_ADD = 8, CLUSTER, "MemberAdd", rpc_pb2.MemberAddRequest, WRITES
    MEMBER_REMOVE = 9, CLUSTER, "MemberRemove", rpc_pb2.MemberRemoveRequest, WRITES
    MEMBER_PROMOTE = 10, CLUSTER, "MemberPromote", rpc_pb2.MemberPromoteRequest, WRITES
    STATUS = 11, MAINTENANCE, "Status", rpc_pb2.StatusRequest, READS
    HASH_KV = 12, MAINTENANCE, "HashKV", rpc_pb2.HashKVRequest, READS
    ALARM = 13, MAINTENANCE, "Alarm", rpc_pb2.AlarmRequest, WRITES
    MOVE_LEADER = 14, MAINTENANCE, "MoveLeader", rpc_pb2.MoveLeaderRequest, WRITES
    HEALTH_CHECK = 15, HEALTH, "Check", health_pb2.HealthCheckRequest, READS
    HEALTH_WATCH = 16, HEALTH, "Watch", health_pb2.HealthCheckRequest, READS, SERVER_STREAM
    DESCRIBE = 17, ADMIN, "Describe", admin_pb2.DescribeRequest, READS
    BOOTSTRAP = 18, ADMIN, "Bootstrap", admin_pb2.BootstrapRequest, WRITES
    JOIN = 19, ADMIN, "Join", admin_pb2.JoinRequest, WRITES
    GET_CONFIGURATION = 20, ADMIN, "GetConfiguration", admin_pb2.GetConfigurationRequest, READS
    ADD_MEMBER = 21, ADMIN, "AddMember", admin_pb2.AddMemberRequest, WRITES
    REMOVE_MEMBER = 22, ADMIN, "RemoveMember", admin_pb2.RemoveMemberRequest, WRITES
    SET_SETTINGS = 23, ADMIN, "SetSettings", admin_pb2.SetSettingsRequest, WRITES
    RETIRE = 24, ADMIN, "Retire", admin_pb2.RetireRequest, WRITES
    RESTART_TICKET = 25, ADMIN, "RestartTicket", admin_pb2.RestartTicketRequest, WRITES
    RANGE_STREAM = 26, KV, "RangeStream", rpc_pb2.RangeRequest, READS, SERVER_STREAM
    HASH = 27, MAINTENANCE, "Hash", rpc_pb2.HashRequest, READS
    LEASE_GRANT = 28, LEASE, "LeaseGrant", rpc_pb2.LeaseGrantRequest, WRITES
    LEASE_REVOKE = 29, LEASE, "LeaseRevoke", rpc_pb2.LeaseRevokeRequest, WRITES
    LEASE_KEEP_ALIVE = 30, LEASE, "LeaseKeepAlive", rpc_pb2.LeaseKeepAliveRequest, WRITES, BIDI_STREAM
    """When forwarded between members, this carries the leases to renew and returns the granted TTL of each."""
    LEASE_TIME_TO_LIVE = 31, LEASE, "LeaseTimeToLive", rpc_pb2.LeaseTimeToLiveRequest, READS
    LEASE_LEASES = 32, LEASE, "LeaseLeases", rpc_pb2.LeaseLeasesRequest, READS
    MEMBER_UPDATE = 33, CLUSTER, "MemberUpdate", rpc_pb2.MemberUpdateRequest, WRITES
    DEFRAGMENT = 34, MAINTENANCE, "Defragment", rpc_pb2.DefragmentRequest, READS
    DOWNGRADE = 35, MAINTENANCE, "Downgrade", rpc_pb2.DowngradeRequest, READS
    SNAPSHOT = 36, MAINTENANCE, "Snapshot", rpc_pb2.SnapshotRequest, READS, SERVER_STREAM
    LOCK = 40, LOCKS, "Lock", lock_pb2.LockRequest, WRITES
    UNLOCK = 41, LOCKS, "Unlock", lock_pb2.UnlockRequest, WRITES
    CAMPAIGN = 42, ELECTION, "Campaign", election_pb2.CampaignRequest, WRITES
    PROCLAIM = 43, ELECTION, "Proclaim", election_pb2.ProclaimRequest, WRITES
    LEADER = 44, ELECTION, "Leader", election_pb2.LeaderRequest, READS
    OBSERVE = 45, ELECTION, "Observe", election_pb2.LeaderRequest, READS, SERVER_STREAM
    RESIGN = 46, ELECTION, "Resign", election_pb2.ResignRequest, WRITES
    AUTH_ENABLE = 48, AUTH, "AuthEnable", rpc_pb2.AuthEnableRequest, WRITES
    AUTH_DISABLE = 49, AUTH, "AuthDisable", rpc_pb2.AuthDisableRequest, WRITES
    AUTH_STATUS = 50, AUTH, "AuthStatus", rpc_pb2.AuthStatusRequest, READS
    AUTHENTICATE = 51, AUTH, "Authenticate", rpc_pb2.AuthenticateRequest, READS
    USER_ADD = 52, AUTH, "UserAdd", rpc_pb2.AuthUserAddRequest, WRITES
    USER_GET = 53, AUTH, "UserGet", rpc_pb2.AuthUserGetRequest, READS
    USER_LIST = 54, AUTH, "UserList", rpc_pb2.AuthUserListRequest, READS
    USER_DELETE = 55, AUTH, "UserDelete", rpc_pb2.AuthUserDeleteRequest, WRITES
    USER_CHANGE_PASSWORD = 56, AUTH, "UserChangePassword", rpc_pb2.AuthUserChangePasswordRequest, WRITES
    USER_GRANT_ROLE = 57, AUTH, "UserGrantRole", rpc_pb2.AuthUserGrantRoleRequest, WRITES
    USER_REVOKE_ROLE = 58, AUTH, "UserRevokeRole", rpc_pb2.AuthUserRevokeRoleRequest, WRITES
    ROLE_ADD = 59, AUTH, "RoleAdd", rpc_pb2.AuthRoleAddRequest, WRITES
    ROLE_GET = 60, AUTH, "RoleGet", rpc_pb2.AuthRoleGetRequest, READS
    ROLE_LIST = 61, AUTH, "RoleList", rpc_pb2.AuthRoleListRequest, READS
    ROLE_DELETE = 62, AUTH, "RoleDelete", rpc_pb2.AuthRoleDeleteRequest, WRITES
    ROLE_GRANT_PERMISSION = 63, AUTH, "RoleGrantPermission", rpc_pb2.AuthRoleGrantPermissionRequest, WRITES
    ROLE_REVOKE_PERMISSION = 64, AUTH, "RoleRevokePermission", rpc_pb2.AuthRoleRevokePermissionRequest, WRITES
    SET_PASSWORD_ONLY = 65, ADMIN, "SetPasswordOnly", admin_pb2.SetPasswordOnlyRequest, WRITES
    FOLLOW = 70, ADMIN, "Follow", admin_pb2.FollowStep, WRITES
    FOLLOWED_KEYS = 71, ADMIN, "FollowedKeys", admin_pb2.FollowedKeysRequest, READS
    FOLLOWED_RECORDS = 72, ADMIN, "FollowedRecords", admin_pb2.FollowedRecordsRequest, READS
    FOLLOWED_LEASES = 73, ADMIN, "FollowedLeases", admin_pb2.FollowedLeasesRequest, READS
    READ_LOG = 80, ADMIN, "ReadLog", admin_pb2.ReadLogRequest, READS
    READ_SNAPSHOT = 81, ADMIN, "ReadSnapshot", admin_pb2.ReadSnapshotRequest, READS
    CONTENTS = 82, ADMIN, "Contents", admin_pb2.ContentsRequest, READS
    SET_QUOTA = 90, ADMIN, "SetQuota", admin_pb2.Quota, WRITES
    DELETE_QUOTA = 91, ADMIN, "DeleteQuota", admin_pb2.DeleteQuotaRequest, WRITES
    LIST_QUOTAS = 92, ADMIN, "ListQuotas", admin_pb2.ListQuotasRequest, READS
    RESOLVE_DISPUTE = 95, ADMIN, "ResolveDispute", admin_pb2.ResolveDisputeRequest, WRITES

    service: str
    rpc: str
    request: type[Message]
    writes: bool
    kind: str
    """The RPC type (unary or streaming), spelled as in metric labels."""

    def __new__(
        cls,
        number: int,
        service: str,
        rpc: str,
        request: type[Message],
        writes: bool,
        kind: str = UNARY,
    ) -> Method:
        method = int.__new__(cls, number)
        method._value_ = number
        method.service, method.rpc, method.request = service, rpc, request
        method.writes, method.kind = writes, kind
        return method

    @property
    def path(self) -> str:
        """The gRPC method path, `/service/rpc`."""
        return f"/{self.service}/{self.rpc}"


ADMIN_METHODS: Final = frozenset(int(method) for method in Method if method.service == ADMIN)
"""The operator's RPCs. A member that is managed by the operator requires the bearer token for them."""

BY_NUMBER: Final[Mapping[int, Method]] = {int(method): method for method in Method}


KEY_SPACE: Final = frozenset(
    (
        *(int(method) for method in Method if method.service == KV and method.kind == UNARY),
        *(int(Method.LEASE_GRANT), int(Method.LEASE_REVOKE)),
    )
)
"""RPCs that are processed in batches, with all calls of one turn together."""

ALWAYS_SERVED: Final = ADMIN_METHODS | {int(Method.HEALTH_CHECK), int(Method.HEALTH_WATCH)}
"""RPCs that are served even before the cluster is opened to clients (M2)."""


def registrations() -> list[tuple[str, int, bool]]:
    """Returns (path, number, is streaming) for each RPC, as the argument for ``Engine.register_methods``."""
    return [(method.path, int(method), method.kind != UNARY) for method in Method]
