"""Records the response to each call, for each kind of caller, on a member with auth enabled.

`python -m tests.interop.conformance.etcd.auth_calls ENDPOINT` prints the responses, and requires a new member. The
responses of a real etcd are in `auth-etcd-3.5.30.txt`.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator
from types import SimpleNamespace
from typing import Any, cast

import grpc
from raftkv_node.pb import auth_pb2 as a
from raftkv_node.pb import election_pb2 as e
from raftkv_node.pb import rpc_pb2 as r
from raftkv_node.pb.lock_pb2 import LockRequest, UnlockRequest

from tests.support.server.processes import NodeProcess
from tests.support.server.users import READ, READWRITE, WRITE, Client, add_user

FOREIGN, OWN, EMPTY, LOCKING = 7, 8, 9, 10
"""Lease IDs: attached to a root-only key, attached to a key that some users may access, without keys, and for locks."""
CALLERS = ("", "void", "none", "reader", "writer", "both", "open", "root")

Op, Compare = r.RequestOp, r.Compare
Case = tuple[str, Callable[[Client], Any]]


def outcome_of(call: Callable[[], Any]) -> str:
    """Makes a call and returns a short summary of its outcome."""
    try:
        answer = call()
    except grpc.RpcError as error:
        return f"{error.code().name} {error.details()}"
    return "ok" if answer is None else f"ok {answer}"


def _operation(request: Any) -> Any:
    for name in ("range", "put", "delete_range", "txn"):
        if Op.DESCRIPTOR.fields_by_name[f"request_{name}"].message_type is request.DESCRIPTOR:
            return Op(**{f"request_{name}": request})
    raise TypeError(request)


def txn(*requests: Any, compare: tuple[Any, ...] = ()) -> r.TxnRequest:
    """Returns a transaction that runs the requests if the comparisons succeed."""
    return r.TxnRequest(compare=compare, success=[_operation(one) for one in requests])


def _kv(name: str, request: Any, tell: Callable[[Any], Any]) -> Case:
    return name, lambda client: tell(getattr(client.kv, type(request).__name__.removesuffix("Request"))(request))


def _ranges() -> Iterator[Case]:
    for name, request in {
        "range a..b": r.RangeRequest(key=b"a", range_end=b"b"),
        "range a..b serializable": r.RangeRequest(key=b"a", range_end=b"b", serializable=True),
        "range a..b, count only": r.RangeRequest(key=b"a", range_end=b"b", count_only=True),
        "range a..c": r.RangeRequest(key=b"a", range_end=b"c"),
        "range a..c0": r.RangeRequest(key=b"a", range_end=b"c0"),
        "range m": r.RangeRequest(key=b"m"),
        "range m..m\\0": r.RangeRequest(key=b"m", range_end=b"m\0"),
        "range m..": r.RangeRequest(key=b"m", range_end=b"\0"),
        "range x..": r.RangeRequest(key=b"x", range_end=b"\0"),
        "range all": r.RangeRequest(key=b"\0", range_end=b"\0"),
        "range a5..a1": r.RangeRequest(key=b"a5", range_end=b"a1"),
    }.items():
        yield _kv(name, request, lambda answer: answer.count)


def _writes() -> Iterator[Case]:
    for name, put in {
        "put a1": r.PutRequest(key=b"a1", value=b"w"),
        "put a1, value before": r.PutRequest(key=b"a1", value=b"w", prev_kv=True),
        "put n": r.PutRequest(key=b"n", value=b"w"),
        "put a1 with a foreign lease": r.PutRequest(key=b"a1", value=b"w", lease=FOREIGN),
        "put a1 with a lease": r.PutRequest(key=b"a1", value=b"w", lease=OWN),
        "put a1 with no lease": r.PutRequest(key=b"a1", value=b"w", lease=99),
    }.items():
        yield _kv(name, put, lambda answer: answer.prev_kv.value.decode())
    for name, delete in {
        "delete a9": r.DeleteRangeRequest(key=b"a9"),
        "delete a9, value before": r.DeleteRangeRequest(key=b"a9", prev_kv=True),
        "delete a9..l": r.DeleteRangeRequest(key=b"a9", range_end=b"l"),
    }.items():
        yield _kv(name, delete, lambda answer: answer.deleted)


def _txns() -> Iterator[Case]:
    version = Compare(key=b"n", target=Compare.VERSION, result=Compare.EQUAL, version=1)
    for name, request in {
        "txn: range a1": txn(r.RangeRequest(key=b"a1")),
        "txn: range n": txn(r.RangeRequest(key=b"n")),
        "txn: compare n": txn(r.RangeRequest(key=b"a1"), compare=(version,)),
        "txn: only compare n": txn(compare=(version,)),
        "txn: delete a9, value before": txn(r.DeleteRangeRequest(key=b"a9", prev_kv=True)),
        "nested: range n": txn(txn(txn(r.RangeRequest(key=b"n")))),
        "nested: put n": txn(txn(r.PutRequest(key=b"n", value=b"1"))),
        "nested: put a1, value before": txn(txn(r.PutRequest(key=b"a1", value=b"1", prev_kv=True))),
        "nested: put a1 with a foreign lease": txn(txn(r.PutRequest(key=b"a1", value=b"1", lease=FOREIGN))),
        "nested: compare n": txn(txn(r.RangeRequest(key=b"a1"), compare=(version,))),
    }.items():
        yield _kv(name, request, lambda answer: answer.succeeded)


def _watched(client: Client, **create: Any) -> str:
    stream = client.watch(r.WatchCreateRequest(**create))
    answer = next(stream)
    stream.cancel()
    return answer.cancel_reason or f"watches with {answer.watch_id}"


def _streams() -> Iterator[Case]:
    yield "watch a..b", lambda client: _watched(client, key=b"a", range_end=b"b")
    yield "watch m", lambda client: _watched(client, key=b"m")
    yield "watch m..", lambda client: _watched(client, key=b"m", range_end=b"\0")
    yield "watch all", _watched
    yield "watch zz from -1", lambda client: _watched(client, key=b"zz", start_revision=-1)

    def kept(client: Client, lease: int) -> Any:
        return next(client.lease.LeaseKeepAlive(iter([r.LeaseKeepAliveRequest(ID=lease)]))).TTL

    yield "keep a foreign lease alive", lambda client: kept(client, FOREIGN)
    yield "keep a lease without keys alive", lambda client: kept(client, EMPTY)
    yield "keep no lease alive", lambda client: kept(client, 77)

    def observed(client: Client, name: bytes) -> Any:
        return next((one.kv.key.decode() for one in client.election.Observe(e.LeaderRequest(name=name))), "nothing")

    yield "observe n", lambda client: observed(client, b"n")


def _calls() -> Iterator[tuple[str, str, str, Any, Callable[[Any], Any]]]:
    """Yields the case name, service, RPC, request, and a function that summarizes the response."""
    for name in (b"a/lock", b"n/lock"):
        where = name.decode()
        yield f"lock {where}", "lock", "Lock", LockRequest(name=name, lease=LOCKING), lambda one: one.key.decode()
        yield f"unlock {where}", "lock", "Unlock", UnlockRequest(key=name + b"/a"), lambda _: None
        yield (
            *(f"campaign for {where}", "election", "Campaign"),
            *(e.CampaignRequest(name=name, lease=LOCKING, value=b"v"), lambda one: one.leader.key.decode()),
        )
        yield f"leader of {where}", "election", "Leader", e.LeaderRequest(name=name), lambda one: one.kv.key.decode()
        leader = e.LeaderKey(name=name, key=name + b"/a", rev=1, lease=LOCKING)
        yield f"resign {where}", "election", "Resign", e.ResignRequest(leader=leader), lambda _: None
    yield "compact", "kv", "Compact", r.CompactionRequest(), lambda _: None
    yield "grant", "lease", "LeaseGrant", r.LeaseGrantRequest(TTL=60), lambda _: None
    yield "revoke no lease", "lease", "LeaseRevoke", r.LeaseRevokeRequest(ID=77), lambda _: None
    yield "time to live", "lease", "LeaseTimeToLive", r.LeaseTimeToLiveRequest(ID=FOREIGN), lambda one: one.grantedTTL
    yield (
        *("time to live, with keys", "lease", "LeaseTimeToLive"),
        *(r.LeaseTimeToLiveRequest(ID=FOREIGN, keys=True), lambda one: sorted(one.keys)),
    )
    yield "leases", "lease", "LeaseLeases", r.LeaseLeasesRequest(), lambda _: None
    yield "members", "cluster", "MemberList", r.MemberListRequest(), lambda _: None
    yield "remove a member", "cluster", "MemberRemove", r.MemberRemoveRequest(ID=5), lambda _: None
    yield "promote a member", "cluster", "MemberPromote", r.MemberPromoteRequest(ID=5), lambda _: None
    yield "status", "maintenance", "Status", r.StatusRequest(), lambda _: None
    yield "alarms", "maintenance", "Alarm", r.AlarmRequest(), lambda _: None
    yield "disarm", "maintenance", "Alarm", r.AlarmRequest(action=r.AlarmRequest.DEACTIVATE), lambda _: None
    yield "hash", "maintenance", "HashKV", r.HashKVRequest(), lambda _: None
    yield "move the lead", "maintenance", "MoveLeader", r.MoveLeaderRequest(targetID=1), lambda _: None
    yield "auth status", "auth", "AuthStatus", r.AuthStatusRequest(), lambda one: one.enabled
    yield "user reader", "auth", "UserGet", r.AuthUserGetRequest(name="reader"), lambda one: list(one.roles)
    yield "no user", "auth", "UserGet", r.AuthUserGetRequest(name="who"), lambda _: None
    yield "role reader", "auth", "RoleGet", r.AuthRoleGetRequest(role="reader"), lambda one: len(one.perm)
    yield "no role", "auth", "RoleGet", r.AuthRoleGetRequest(role="who"), lambda _: None
    yield "users", "auth", "UserList", r.AuthUserListRequest(), lambda one: len(one.users)
    yield "roles", "auth", "RoleList", r.AuthRoleListRequest(), lambda one: len(one.roles)
    yield "add a user", "auth", "UserAdd", r.AuthUserAddRequest(name="reader", password="x"), lambda _: None
    yield "enable again", "auth", "AuthEnable", r.AuthEnableRequest(), lambda _: None


def _services() -> Iterator[Case]:
    for name, service, rpc, request, tell in _calls():

        def call(
            client: Client, service: str = service, rpc: str = rpc, request: Any = request, tell: Any = tell
        ) -> Any:
            return tell(getattr(getattr(client, service), rpc)(request))

        yield name, call


def _before(nobody: Client) -> Iterator[tuple[str, str]]:
    """Creates the users and enables auth."""
    enable = r.AuthEnableRequest()
    yield "enable without root", outcome_of(lambda: nobody.auth.AuthEnable(enable) and None)
    yield "log in while nobody has to", outcome_of(lambda: nobody.log_in("root") and None)
    nobody.auth.UserAdd(r.AuthUserAddRequest(name="root", password="pw"))
    yield "enable with a root without the role", outcome_of(lambda: nobody.auth.AuthEnable(enable) and None)
    nobody.auth.UserGrantRole(r.AuthUserGrantRoleRequest(user="root", role="root"))
    nobody.auth.RoleAdd(r.AuthRoleAddRequest(name="root"))
    add_user(nobody, "reader", (READ, b"a", b"b"))
    add_user(nobody, "writer", (WRITE, b"a", b"b"))
    add_user(nobody, "both", (READWRITE, b"a", b"b"), (READWRITE, b"b", b"c"), (READ, b"m", b""))
    add_user(nobody, "open", (READWRITE, b"x", b"\0"))
    add_user(nobody, "none")
    nobody.auth.UserAdd(r.AuthUserAddRequest(name="cert", options=a.UserAddOptions(no_password=True)))
    for key in (b"a1", b"a2", b"b1", b"m", b"n", b"x1", b"z"):
        nobody.kv.Put(r.PutRequest(key=key, value=b"value"))
    for lease, key in ((FOREIGN, b"n/leased"), (OWN, b"a/leased"), (EMPTY, b""), (LOCKING, b"")):
        nobody.lease.LeaseGrant(r.LeaseGrantRequest(ID=lease, TTL=600))
        if key:
            nobody.kv.Put(r.PutRequest(key=key, value=b"value", lease=lease))
    yield "enable", outcome_of(lambda: nobody.auth.AuthEnable(enable) and None)
    for name, password in (("root", "wrong"), ("who", "pw"), ("cert", "pw"), ("", ""), ("root", "x" * 100)):
        yield (
            f"log in as {name or 'nobody'} with {password[:9]}",
            outcome_of(lambda name=name, password=password: nobody.log_in(name, password) and None),
        )


def _after(root: Client, users: dict[str, Client]) -> Iterator[tuple[str, str]]:
    """Exercises the protection of root, token invalidation, and disabling auth."""
    auth = root.auth
    name = r.RangeRequest(key=b"a1")
    yield "delete root", outcome_of(lambda: auth.UserDelete(r.AuthUserDeleteRequest(name="root")))
    yield (
        "take root's role",
        outcome_of(lambda: auth.UserRevokeRole(r.AuthUserRevokeRoleRequest(name="root", role="root"))),
    )
    yield "delete the role root", outcome_of(lambda: auth.RoleDelete(r.AuthRoleDeleteRequest(role="root")))
    auth.UserChangePassword(r.AuthUserChangePasswordRequest(name="reader", password="new"))
    yield "a token from before another password", outcome_of(lambda: users["reader"].kv.Range(name).count)
    yield "the password from before", outcome_of(lambda: root.log_in("reader") and None)
    yield "the new one", outcome_of(lambda: root.log_in("reader", "new").kv.Range(name).count)
    auth.UserDelete(r.AuthUserDeleteRequest(name="both"))
    yield "the token of a user who is gone", outcome_of(lambda: users["both"].kv.Range(name).count)
    auth.AuthDisable(r.AuthDisableRequest())
    yield "nobody, when nobody has to log in", outcome_of(lambda: users[""].kv.Range(name).count)
    yield "an old token then", outcome_of(lambda: users["both"].kv.Range(name).count)
    users[""].auth.AuthEnable(r.AuthEnableRequest())
    yield "a token from before it was disabled", outcome_of(lambda: root.kv.Range(name).count)


def answers(endpoint: str) -> Iterator[str]:
    """Runs all cases and yields one line per call."""
    nobody = Client(cast(NodeProcess, SimpleNamespace(endpoint=endpoint)))
    for name, answer in _before(nobody):
        yield f"{name}: {answer}"
    users = {name: nobody.log_in(name) for name in CALLERS[2:]}
    users |= {"": nobody, "void": Client(nobody.member, "nonsense.1")}
    for caller in CALLERS:
        for name, call in (*_ranges(), *_writes(), *_txns(), *_streams(), *_services()):
            answer = outcome_of(lambda call=call, caller=caller: call(users[caller]))
            yield f"{caller or 'nobody'}: {name}: {answer}"
    for name, answer in _after(users["root"], users):
        yield f"{name}: {answer}"


if __name__ == "__main__":
    for line in answers(sys.argv[1]):
        print(line)
