"""Generates operations for both servers from a seed: valid requests with every option, and invalid requests.

Each operation has its own random generator, seeded with the run's seed and the operation's number, and a view of the
current revisions. Any subset of a run's operations can therefore be replayed by number.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from itertools import accumulate

from google.protobuf.message import Message
from raftkv_node.pb import auth_pb2, election_pb2, health_pb2, lock_pb2, rpc_pb2

Range, Put, Delete, Txn = rpc_pb2.RangeRequest, rpc_pb2.PutRequest, rpc_pb2.DeleteRangeRequest, rpc_pb2.TxnRequest
Op, Compare, Watch = rpc_pb2.RequestOp, rpc_pb2.Compare, rpc_pb2.WatchCreateRequest
Permission = auth_pb2.Permission

SENTINEL = b"~"
"""Key that is written to confirm that a watch stream has delivered all earlier events."""
KEYS = (
    *(b"a", b"a/1", b"a/2", b"a/3", b"a/\xff", b"b", b"b/1", b"b/2", b"c", b"d", b"d/2", b"e\0", b"long" * 60),
    *(b"\0", b"\xff", b"\xff\xff"),
)
VALUES = (b"", b"0", b"1", b"two", b"\0\xff", b"x" * 300)
LEASES = (1, 2, 3, 77, (1 << 63) - 1, -5)
TTLS = (100, 300, 5000, 8_999_999_000)
"""Long enough that no lease expires during a run."""
USERS = ("root", "ann", "bob", "")
ROLES = ("root", "reader", "writer", "")


@dataclass(frozen=True)
class View:
    """The server state that a generator may use."""

    revision: int
    compacted: int


@dataclass(frozen=True)
class Compressed:
    """A request that is sent with gzip."""

    request: Message


@dataclass(frozen=True)
class WithOwnMemberId:
    """A request whose `field` is set to the ID of the member that receives it."""

    request: type[Message]
    field: str


@dataclass(frozen=True)
class Raw:
    """A raw payload that need not be a valid request."""

    path: str
    payload: bytes


@dataclass(frozen=True)
class KeepAlive:
    """One message on a keep-alive stream."""

    lease: int


@dataclass(frozen=True)
class TransientLease:
    """Grants a lease with a server-chosen ID and revokes it immediately."""

    seconds: int


@dataclass(frozen=True)
class ExpiringLease:
    """Lets a lease with keys expire, and collects the resulting watch events."""

    lease: int

    keys: tuple[bytes, ...]


@dataclass(frozen=True)
class TransientLearner:
    """Adds a learner and removes it immediately."""

    urls: tuple[str, ...]


@dataclass(frozen=True)
class Alarmed:
    """Requests that are sent while an alarm is active."""

    alarm: int
    requests: tuple[Message, ...]


@dataclass(frozen=True)
class LoggedIn:
    """Requests from several users with auth enabled. `ann` has `permissions`, and `bob` has none."""

    permissions: tuple[Permission, ...]
    users: tuple[str, ...]
    """The sender of each request. An empty name means unauthenticated."""
    requests: tuple[Message, ...]


@dataclass(frozen=True)
class Watching:
    """Creates a watch for future events on the long-lived stream."""

    create: Watch


@dataclass(frozen=True)
class Unwatch:
    """Cancels a watch on the long-lived stream."""

    watch_id: int


@dataclass(frozen=True)
class CollectEvents:
    """Collects the events that the long-lived stream has delivered since the last collection."""


@dataclass(frozen=True)
class History:
    """Watches that start at past revisions, on a separate stream."""

    creates: tuple[Watch, ...]


@dataclass(frozen=True)
class CompactedWatch:
    """A watch that begins before the compacted revision."""

    create: Watch


Operation = (
    Message
    | Compressed
    | WithOwnMemberId
    | Raw
    | KeepAlive
    | TransientLease
    | Watching
    | Unwatch
    | CollectEvents
    | History
    | CompactedWatch
)


def _prefix_end(key: bytes) -> bytes:
    shortened = key.rstrip(b"\xff")
    return shortened[:-1] + bytes((shortened[-1] + 1,)) if shortened else b"\0"


def _interval(draw: random.Random, key: bytes) -> bytes:
    """Returns a range end for the key. Most of the resulting ranges contain keys."""
    kind = draw.random()
    if kind < 0.5:
        return _prefix_end(key)
    return b"\0" if kind < 0.8 else draw.choice(KEYS)


def _key(draw: random.Random) -> bytes:
    return b"" if draw.random() < 0.01 else draw.choice(KEYS)


def _revision(draw: random.Random, view: View) -> int:
    """Returns a revision that is usually readable, and otherwise near the compacted revision or in the future."""
    kind = draw.random()
    if kind < 0.8:
        return draw.randint(view.compacted, view.revision)
    if kind < 0.9:
        return view.compacted + draw.randint(-2, 2)
    return view.revision + draw.randint(0, 3) if kind < 0.98 else -1


def a_range(draw: random.Random, view: View) -> Range:
    """Avoids unknown sort orders and targets, because some crash etcd 3.5. etcd 3.6 and RaftKV reject them."""
    request = Range(key=_key(draw))
    if draw.random() < 0.7:
        request.range_end = _interval(draw, request.key)
    if draw.random() < 0.3:
        request.revision = _revision(draw, view)
    if draw.random() < 0.4:
        request.limit = draw.choice((1, 2, 3, 5, 1000, -1))
    if draw.random() < 0.4:
        request.sort_order = draw.randint(0, 2)
        request.sort_target = draw.randint(0, 4)
    for name in ("serializable", "keys_only", "count_only"):
        if draw.random() < 0.1:
            setattr(request, name, True)
    for name in ("min_mod_revision", "max_mod_revision", "min_create_revision", "max_create_revision"):
        if draw.random() < 0.05:
            setattr(request, name, _revision(draw, view))
    return request


def a_put(draw: random.Random, key: bytes) -> Put:
    request = Put(key=key, value=draw.choice(VALUES), prev_kv=draw.random() < 0.3)
    kind = draw.random()
    if kind < 0.2:
        request.lease = draw.choice(LEASES)
    elif kind < 0.25:
        request.ignore_lease = True
    if draw.random() < 0.07:
        request.ignore_value = True
        if draw.random() < 0.8:
            request.value = b""
    if draw.random() < 0.01:
        request.ignore_lease = True
    return request


def a_large_put(draw: random.Random, _view: View) -> Put:
    """Returns a put below the request size limit, above it, or above the gRPC message size limit."""
    return Put(key=b"large", value=bytes(draw.choice((1_400_000, 1_600_000, 2_200_000))))


def a_deletion(draw: random.Random, key: bytes, open_ends: float = 1) -> Delete:
    request = Delete(key=key, prev_kv=draw.random() < 0.4)
    if draw.random() < 0.25:
        end = _interval(draw, key)
        if end != b"\0" or draw.random() < open_ends:
            request.range_end = end
    return request


def a_comparison(draw: random.Random, view: View) -> Compare:
    """Returns a comparison whose operand usually matches its target."""
    request = Compare(key=_key(draw), result=draw.randint(0, 3), target=draw.randint(0, 4))
    target = request.target if draw.random() < 0.97 else draw.randint(0, 5)
    if target == Compare.VERSION:
        request.version = draw.randint(0, 3)
    elif target == Compare.CREATE:
        request.create_revision = draw.choice((0, _revision(draw, view)))
    elif target == Compare.MOD:
        request.mod_revision = draw.choice((0, _revision(draw, view)))
    elif target == Compare.VALUE:
        request.value = draw.choice(VALUES)
    elif target == Compare.LEASE:
        request.lease = draw.choice((0, *LEASES))
    if draw.random() < 0.2:
        request.range_end = _interval(draw, request.key)
    if draw.random() < 0.01:
        request.result, request.target = draw.choice(((4, request.target), (request.result, 5)))
    return request


def _branch(draw: random.Random, view: View, keys: Iterator[bytes], depth: int) -> Iterator[Op]:
    """Yields operations that usually write distinct keys, as a transaction requires."""
    for _ in range(draw.choice((0, 1, 1, 2, 3))):
        kind = draw.random()
        key = next(keys, None) if draw.random() < 0.98 else _key(draw)
        if kind < 0.35 or key is None:
            yield Op(request_range=a_range(draw, view))
        elif kind < 0.7:
            yield Op(request_put=a_put(draw, key))
        elif kind < 0.85:
            # Rarely open-ended: etcd allows a put into such a deleted range, and that difference stops the series.
            yield Op(request_delete_range=a_deletion(draw, key, open_ends=0.02))
        elif kind < 0.99 and depth:
            yield Op(request_txn=_transaction(draw, view, keys, depth - 1))
        elif kind >= 0.99:
            yield Op()


def _transaction(draw: random.Random, view: View, keys: Iterator[bytes], depth: int) -> Txn:
    compare = [a_comparison(draw, view) for _ in range(draw.choice((0, 1, 1, 2)))]
    branches = [list(_branch(draw, view, keys, depth)) for _ in range(2)]
    return Txn(compare=compare, success=branches[0], failure=branches[1])


def a_compare_and_put(draw: random.Random, view: View) -> Txn:
    """Returns Kubernetes' write pattern: put the key if it is unchanged, and read it otherwise."""
    key = draw.choice(KEYS)
    seen = draw.choice((0, max(0, view.revision - draw.randint(0, 2 * len(KEYS)))))
    compare = Compare(key=key, target=Compare.MOD, result=Compare.EQUAL, mod_revision=seen)
    put = Put(key=key, value=draw.choice(VALUES), lease=draw.choice((0, 0, 0, *LEASES)))
    failure = [Op(request_range=Range(key=key))] if draw.random() < 0.8 else []
    return Txn(compare=[compare], success=[Op(request_put=put)], failure=failure)


def a_transaction(draw: random.Random, view: View) -> Txn:
    if draw.random() < 0.3:
        return a_compare_and_put(draw, view)
    if draw.random() < 0.01:
        return Txn(success=[Op(request_put=Put(key=b"many/%d" % number)) for number in range(draw.choice((128, 129)))])
    return _transaction(draw, view, iter(draw.sample(KEYS, len(KEYS))), depth=2)


def a_compaction(draw: random.Random, view: View) -> Message:
    revision = _revision(draw, view) if draw.random() < 0.3 else view.compacted + (view.revision - view.compacted) // 2
    return rpc_pb2.CompactionRequest(revision=revision, physical=draw.random() < 0.1)


def a_lease_call(draw: random.Random, _view: View) -> Operation:
    lease = draw.choice((*LEASES, 4))
    kind = draw.random()
    if kind < 0.35:
        # Each lease has a distinct TTL, so that the leases' order does not depend on when they were granted.
        seconds = draw.choice(TTLS) + 20 * (lease % 11)
        return rpc_pb2.LeaseGrantRequest(ID=lease, TTL=seconds if draw.random() < 0.95 else 9_000_000_001)
    if kind < 0.5:
        return rpc_pb2.LeaseRevokeRequest(ID=lease)
    if kind < 0.75:
        return rpc_pb2.LeaseTimeToLiveRequest(ID=lease, keys=draw.random() < 0.7)
    if kind < 0.85:
        return rpc_pb2.LeaseLeasesRequest()
    return KeepAlive(lease) if kind < 0.95 else TransientLease(draw.choice((-1, 0, 1, 2, 50)))


def _watch(draw: random.Random) -> Watch:
    request = Watch(key=_key(draw), prev_kv=draw.random() < 0.5, fragment=draw.random() < 0.2)
    if draw.random() < 0.7:
        request.range_end = _interval(draw, request.key)
    if draw.random() < 0.3:
        request.filters.extend(draw.choices((0, 1), k=draw.randint(1, 2)))
    return request


def a_watch_call(draw: random.Random, view: View) -> Operation:
    kind = draw.random()
    if kind < 0.3:
        request = _watch(draw)
        request.start_revision = draw.choice((0, 0, 0, view.revision + draw.randint(1, 5), -1))
        if draw.random() < 0.3:
            request.watch_id = draw.randint(1, 12)
        return Watching(request)
    return Unwatch(draw.randint(0, 12)) if kind < 0.4 else CollectEvents()


def a_history(draw: random.Random, view: View) -> Operation:
    if draw.random() < 0.2:
        request = _watch(draw)
        request.start_revision = max(1, view.compacted - draw.randint(1, 3))
        return CompactedWatch(request)
    creates = [_watch(draw) for _ in range(draw.randint(1, 6))]
    for request in creates:
        request.start_revision = draw.randint(view.compacted, view.revision)
    return History(tuple(creates))


def _permission(draw: random.Random) -> Permission:
    """Returns a permission, with only one possible range per key.

    If a key has several ranges, etcd does not always find the permission that is granted again, and keeps both.
    """
    key = _key(draw)
    end = (b"", _prefix_end(key), b"", b"\0")[len(key) % 4]
    return Permission(permType=draw.randint(0, 2), key=key, range_end=end)


def a_user_or_role_call(draw: random.Random, _view: View) -> Message:
    user, role = draw.choice(USERS), draw.choice(ROLES)
    permission = _permission(draw)
    makers: Sequence[Callable[[], Message]] = (
        lambda: rpc_pb2.AuthUserAddRequest(
            name=user, password=draw.choice(("", "secret")), options={"no_password": draw.random() < 0.5}
        ),
        lambda: rpc_pb2.AuthUserGetRequest(name=user),
        rpc_pb2.AuthUserListRequest,
        lambda: rpc_pb2.AuthUserDeleteRequest(name=user),
        lambda: rpc_pb2.AuthUserChangePasswordRequest(name=user, password=draw.choice(("", "other"))),
        lambda: rpc_pb2.AuthUserGrantRoleRequest(user=user, role=role),
        lambda: rpc_pb2.AuthUserRevokeRoleRequest(name=user, role=role),
        lambda: rpc_pb2.AuthRoleAddRequest(name=role),
        lambda: rpc_pb2.AuthRoleGetRequest(role=role),
        rpc_pb2.AuthRoleListRequest,
        lambda: rpc_pb2.AuthRoleDeleteRequest(role=role),
        lambda: rpc_pb2.AuthRoleGrantPermissionRequest(name=role, perm=draw.choice((permission, permission, None))),
        lambda: rpc_pb2.AuthRoleRevokePermissionRequest(role=role, key=permission.key, range_end=permission.range_end),
        lambda: rpc_pb2.AuthenticateRequest(name=user, password="secret"),
        rpc_pb2.AuthStatusRequest,
    )
    return draw.choice(makers)()


def an_alarm(draw: random.Random, view: View) -> Operation:
    requests = (
        a_put(draw, _key(draw)),
        a_transaction(draw, view),
        a_deletion(draw, _key(draw)),
        a_range(draw, view),
        rpc_pb2.LeaseGrantRequest(ID=5, TTL=100),
        rpc_pb2.LeaseRevokeRequest(ID=draw.choice(LEASES)),
        a_compaction(draw, view),
        rpc_pb2.AlarmRequest(alarm=draw.randint(0, 2)),
        rpc_pb2.StatusRequest(),
    )
    return Alarmed(draw.randint(1, 2), tuple(draw.sample(requests, 3)))


def calls_of_users(draw: random.Random, view: View) -> Operation:
    makers: Sequence[Callable[[random.Random, View], Operation]] = (
        *(a_range, a_range, a_transaction, a_transaction, a_lease_call, a_compaction, a_user_or_role_call),
        *(a_lock_or_election_call, lambda _draw, _view: rpc_pb2.StatusRequest()),
        *(lambda _draw, _view: rpc_pb2.MemberListRequest(), lambda _draw, _view: rpc_pb2.HashKVRequest()),
        *(lambda draw, _view: a_put(draw, _key(draw)), lambda draw, _view: a_deletion(draw, _key(draw))),
    )
    drawn = [draw.choice(makers)(draw, view) for _ in range(16)]
    others = (rpc_pb2.AuthUserChangePasswordRequest, rpc_pb2.AuthUserAddRequest)  # root must still log in
    requests = tuple(one for one in drawn if isinstance(one, Message) and not isinstance(one, others))
    users = tuple(draw.choices(("root", "ann", "bob", ""), (2, 10, 2, 1), k=len(requests)))
    return LoggedIn(tuple(_permission(draw) for _ in range(3)), users, requests)


def a_lock_or_election_call(draw: random.Random, view: View) -> Operation:
    """Each lease uses its own lock or election name, so that no call blocks."""
    lease = draw.choice(LEASES)
    name = b"name/%d" % (lease % 11)
    key = b"%s/%x" % (name, lease & (1 << 64) - 1)
    leader = election_pb2.LeaderKey(name=name, key=key, rev=_revision(draw, view), lease=lease)
    makers: Sequence[Callable[[], Message]] = (
        lambda: lock_pb2.LockRequest(name=name, lease=lease),
        lambda: lock_pb2.UnlockRequest(key=key),
        lambda: election_pb2.CampaignRequest(name=name, lease=lease, value=draw.choice(VALUES)),
        lambda: election_pb2.ProclaimRequest(leader=draw.choice((leader, None)), value=draw.choice(VALUES)),
        lambda: election_pb2.LeaderRequest(name=name),
        lambda: election_pb2.ResignRequest(leader=draw.choice((leader, None))),
    )
    return draw.choice(makers)()


_PATHS = (
    *("/etcdserverpb.KV/Put", "/etcdserverpb.KV/Txn", "/etcdserverpb.Lease/LeaseGrant", "/etcdserverpb.Auth/UserAdd"),
    *("/etcdserverpb.KV/None", "/etcdserverpb.None/Put", "/nothing"),
)


def _urls(draw: random.Random) -> tuple[str, ...]:
    """Returns unused peer URLs. They are random, because a member ID derives from the URLs and the current second."""
    return tuple(f"http://127.0.0.1:{draw.randint(1, 60_000)}" for _ in range(draw.choice((1, 1, 2))))


def a_maintenance_call(draw: random.Random, view: View) -> Operation:
    makers: Sequence[Callable[[], Operation]] = (
        lambda: rpc_pb2.HashKVRequest(revision=draw.choice((0, _revision(draw, view)))),
        rpc_pb2.StatusRequest,
        lambda: rpc_pb2.MemberListRequest(linearizable=draw.random() < 0.5),
        rpc_pb2.AlarmRequest,
        rpc_pb2.DefragmentRequest,
        lambda: rpc_pb2.MoveLeaderRequest(targetID=draw.choice((0, 1))),
        lambda: rpc_pb2.MemberRemoveRequest(ID=1),
        lambda: rpc_pb2.MemberPromoteRequest(ID=1),
        lambda: WithOwnMemberId(rpc_pb2.MoveLeaderRequest, "targetID"),
        lambda: WithOwnMemberId(rpc_pb2.MemberRemoveRequest, "ID"),
        lambda: WithOwnMemberId(rpc_pb2.MemberPromoteRequest, "ID"),
        lambda: health_pb2.HealthCheckRequest(service=draw.choice(("", "etcdserverpb.KV", "unknown"))),
        lambda: Compressed(a_range(draw, view)),
        lambda: Compressed(a_put(draw, _key(draw))),
        lambda: Raw(draw.choice(_PATHS), b"\xff\xff\xff"),
        lambda: TransientLearner(draw.choice(((), ("no url",), _urls(draw), _urls(draw)))),
        lambda: rpc_pb2.MemberUpdateRequest(ID=1, peerURLs=_urls(draw)),
    )
    return draw.choice(makers)()


_KINDS: Sequence[tuple[float, Callable[[random.Random, View], Operation]]] = (
    (30, a_range),
    (24, lambda draw, _view: a_put(draw, _key(draw))),
    (8, lambda draw, _view: a_deletion(draw, _key(draw))),
    (22, a_transaction),
    (0.7, a_compaction),
    (6, a_lease_call),
    (5, a_watch_call),
    (0.3, a_history),
    (2, a_user_or_role_call),
    (2, a_maintenance_call),
    (0.05, a_large_put),
    (0.2, an_alarm),
    (0.5, calls_of_users),
    (2, a_lock_or_election_call),
    (0.01, lambda draw, _view: ExpiringLease(99, tuple(draw.sample(KEYS, 3)))),
)
_MAKERS = [maker for _, maker in _KINDS]
_WEIGHTS = list(accumulate(weight for weight, _ in _KINDS))


def operation(seed: int, number: int, view: View) -> Operation:
    """Returns operation `number` of the run with this seed."""
    draw = random.Random(seed << 32 | number)
    return draw.choices(_MAKERS, cum_weights=_WEIGHTS)[0](draw, view)
