"""Each service that reads without a log entry checks the permissions of its caller."""

from __future__ import annotations

from time import monotonic
from typing import Any
from unittest.mock import Mock

import pytest
from raftkv_node.api.methods import Method
from raftkv_node.pb import election_pb2, lock_pb2, rpc_pb2
from raftkv_node.server.streams.watches import AUTH_REQUIRED, cancel_reason
from raftkv_node.store import errors

from tests.support.server.stepped_node import SteppedNode
from tests.support.server.tenants import Tenants
from tests.support.store.auth import add_role, delete_user, grant, revoke

pytestmark = pytest.mark.interpreted("a fake engine")

DENIED, ANONYMOUS = errors.PERMISSION.message, errors.USER_EMPTY.message
WATCH_DENIED = cancel_reason(errors.PERMISSION)
OWN_LEASE, FOREIGN_LEASE = 1, 2
Range, Put, TimeToLive = rpc_pb2.RangeRequest, rpc_pb2.PutRequest, rpc_pb2.LeaseTimeToLiveRequest


@pytest.fixture
def tenants(stepped: SteppedNode) -> Tenants:
    tenants = Tenants(stepped)
    for lease, key in ((OWN_LEASE, b"a/1"), (FOREIGN_LEASE, b"x/2")):
        tenants.as_root(Method.LEASE_GRANT, rpc_pb2.LeaseGrantRequest(ID=lease, TTL=600))
        tenants.as_root(Method.PUT, Put(key=key, lease=lease))
    return tenants


def check_access(tenants: Tenants, start: Any, cases: list[tuple[Method, Any, str]]) -> None:
    """Sends each request before and after auth is enabled. A case's last item is the expected error for `ann`."""
    for method, request, _ in cases:
        assert not tenants.error(start("", method, request)), (method, request)
    tenants.enable_auth()
    for method, request, error in cases:
        found = [tenants.error(start(user, method, request)) for user in ("", "ann", "root")]
        assert found == [ANONYMOUS, error, ""], (method, request)


@pytest.mark.slow
def test_a_query_requires_permission_for_all_data_that_it_returns(tenants: Tenants) -> None:
    tenants.as_root(Method.ROLE_ADD, add_role("other"))
    cases = [
        (Method.RANGE, Range(key=b"a", range_end=b"b"), ""),
        (Method.RANGE, Range(key=b"a", range_end=b"z"), DENIED),
        (Method.LEASE_TIME_TO_LIVE, TimeToLive(ID=OWN_LEASE, keys=True), ""),
        (Method.LEASE_TIME_TO_LIVE, TimeToLive(ID=FOREIGN_LEASE, keys=True), DENIED),
        (Method.LEASE_TIME_TO_LIVE, TimeToLive(ID=99), ""),
        (Method.LEASE_LEASES, rpc_pb2.LeaseLeasesRequest(), DENIED),
        (Method.USER_GET, rpc_pb2.AuthUserGetRequest(name="ann"), ""),
        (Method.USER_GET, rpc_pb2.AuthUserGetRequest(name="root"), DENIED),
        (Method.ROLE_GET, rpc_pb2.AuthRoleGetRequest(role="app"), ""),
        (Method.ROLE_GET, rpc_pb2.AuthRoleGetRequest(role="other"), DENIED),
        (Method.LEADER, election_pb2.LeaderRequest(name=b"a"), ""),
        (Method.LEADER, election_pb2.LeaderRequest(name=b"x"), DENIED),
        (Method.LOCK, lock_pb2.LockRequest(name=b"a", lease=OWN_LEASE), ""),
        (Method.LOCK, lock_pb2.LockRequest(name=b"x", lease=FOREIGN_LEASE), DENIED),
    ]
    check_access(tenants, tenants.call, cases)


def test_a_stream_requires_permission_for_the_keys_of_its_request(tenants: Tenants) -> None:
    cases = [
        (Method.RANGE_STREAM, Range(key=b"a", range_end=b"b"), ""),
        (Method.RANGE_STREAM, Range(key=b"a", range_end=b"z"), DENIED),
        (Method.LEASE_KEEP_ALIVE, rpc_pb2.LeaseKeepAliveRequest(ID=OWN_LEASE), ""),
        (Method.LEASE_KEEP_ALIVE, rpc_pb2.LeaseKeepAliveRequest(ID=FOREIGN_LEASE), DENIED),
        (Method.OBSERVE, election_pb2.LeaderRequest(name=b"a"), ""),
        (Method.OBSERVE, election_pb2.LeaderRequest(name=b"x"), DENIED),
    ]
    check_access(tenants, tenants.stream, cases)


def test_a_snapshot_is_denied_if_auth_is_enabled_before_its_request_arrives(tenants: Tenants) -> None:
    stream = tenants.stream("ann", Method.SNAPSHOT)
    tenants.enable_auth()
    tenants.send(stream, rpc_pb2.SnapshotRequest())
    assert tenants.error(stream) == DENIED


@pytest.mark.slow
@pytest.mark.parametrize(("user", "retry_error"), [("", ANONYMOUS), ("ann", "")])
def test_a_write_that_is_in_flight_when_auth_is_enabled_is_rejected_without_effect(
    tenants: Tenants, user: str, retry_error: str
) -> None:
    enabling = tenants.call("root", Method.AUTH_ENABLE, rpc_pb2.AuthEnableRequest())
    write = tenants.call(user, Method.PUT, Put(key=b"a/new"))
    assert (tenants.error(enabling), tenants.error(write)) == ("", ANONYMOUS)
    read = tenants.call("root", Method.RANGE, rpc_pb2.RangeRequest(key=b"a/new"))
    assert not rpc_pb2.RangeResponse.FromString(tenants.receive(read)).kvs
    assert tenants.error(tenants.call(user, Method.PUT, Put(key=b"a/new"))) == retry_error


def test_a_user_sees_the_ttl_of_any_lease_and_the_keys_of_readable_leases(tenants: Tenants) -> None:
    tenants.enable_auth()
    for lease, keys in ((OWN_LEASE, [b"a/1"]), (FOREIGN_LEASE, [])):
        call = tenants.call("ann", Method.LEASE_TIME_TO_LIVE, TimeToLive(ID=lease, keys=bool(keys)))
        response = rpc_pb2.LeaseTimeToLiveResponse.FromString(tenants.receive(call))
        assert (response.grantedTTL, response.keys) == (600, keys)
    tenants.as_root(Method.LEASE_REVOKE, rpc_pb2.LeaseRevokeRequest(ID=FOREIGN_LEASE))
    assert not tenants.error(tenants.call("ann", Method.LEASE_LEASES, rpc_pb2.LeaseLeasesRequest()))


def test_a_user_or_role_query_returns_its_effective_permissions_or_not_found(tenants: Tenants) -> None:
    tenants.as_root(Method.ROLE_ADD, add_role("root"))
    for role, range_end in (("app", b"b"), ("root", b"\0")):
        response = tenants.receive(tenants.call("", Method.ROLE_GET, rpc_pb2.AuthRoleGetRequest(role=role)))
        assert [found.range_end for found in rpc_pb2.AuthRoleGetResponse.FromString(response).perm] == [range_end]
    for method, request, error in (
        (Method.ROLE_GET, rpc_pb2.AuthRoleGetRequest(role="unknown"), errors.ROLE_NOT_FOUND),
        (Method.USER_GET, rpc_pb2.AuthUserGetRequest(name="unknown"), errors.USER_NOT_FOUND),
    ):
        assert tenants.error(tenants.call("", method, request)) == error.message


def watch(tenants: Tenants, user: str, **fields: Any) -> int:
    return tenants.stream(user, Method.WATCH, rpc_pb2.WatchRequest(create_request=fields))


def next_response(tenants: Tenants, stream: int) -> rpc_pb2.WatchResponse:
    return rpc_pb2.WatchResponse.FromString(tenants.receive(stream))


def test_a_watch_requires_read_permission_on_its_whole_range(tenants: Tenants) -> None:
    tenants.as_root(Method.ROLE_GRANT_PERMISSION, grant("app", b"\0"))
    tenants.enable_auth()
    for user, fields, reason in (
        ("ann", {"key": b"a", "range_end": b"b"}, ""),
        ("ann", {"key": b"a", "range_end": b"z"}, WATCH_DENIED),
        ("ann", {"key": b"x"}, WATCH_DENIED),
        ("ann", {"key": b""}, ""),  # An empty key means the smallest key.
        ("ann", {"key": b"x", "start_revision": -1}, errors.COMPACTED.message),
        ("", {"key": b"a"}, cancel_reason(errors.USER_EMPTY)),
    ):
        assert next_response(tenants, watch(tenants, user, **fields)).cancel_reason == reason, fields


@pytest.mark.slow
@pytest.mark.parametrize(
    "change", [(Method.ROLE_REVOKE_PERMISSION, revoke("app", b"a", b"b")), (Method.USER_DELETE, delete_user("ann"))]
)
def test_a_watch_is_cancelled_when_its_user_loses_read_permission(tenants: Tenants, change: Any) -> None:
    tenants.enable_auth()
    of_ann, of_root = (watch(tenants, user, key=b"a/1") for user in ("ann", "root"))
    assert next_response(tenants, of_ann).created and next_response(tenants, of_root).created
    tenants.call("root", *change)  # It is applied in the same turn as the deletion of the key.
    tenants.as_root(Method.LEASE_REVOKE, rpc_pb2.LeaseRevokeRequest(ID=OWN_LEASE))
    assert next_response(tenants, of_ann).cancel_reason == WATCH_DENIED
    assert next_response(tenants, of_root).events


def test_enabling_auth_closes_only_streams_with_an_unauthorized_watch(tenants: Tenants) -> None:
    anonymous, idle = watch(tenants, "", key=b"a"), tenants.stream("ann", Method.WATCH)
    assert next_response(tenants, anonymous).created
    tenants.as_root(Method.ROLE_ADD, add_role("other"))
    tenants.as_root(Method.PUT, Put(key=b"a"))
    assert next_response(tenants, anonymous).events
    tenants.enable_auth()
    tenants.as_root(Method.PUT, Put(key=b"a"))
    assert tenants.error(anonymous) == AUTH_REQUIRED.message
    tenants.send(idle, rpc_pb2.WatchRequest(cancel_request={}))  # Only creating a watch requires permission.
    tenants.send(idle, rpc_pb2.WatchRequest(create_request={"key": b"a"}))
    assert not next_response(tenants, idle).canceled


def test_the_internal_watch_of_a_lock_or_election_requires_read_permission(
    stepped: SteppedNode, tenants: Tenants
) -> None:
    def receives_event(key: bytes) -> bool:
        responses: list[bytes] = []
        watches = stepped.node.frontend.watches
        watches.listen([rpc_pb2.WatchCreateRequest(key=key)], responses.append, monotonic(), "ann")
        tenants.as_root(Method.PUT, Put(key=key))
        return bool(rpc_pb2.WatchResponse.FromString(responses[0]).events)

    assert receives_event(b"x")
    tenants.enable_auth()
    assert receives_event(b"a") and not receives_event(b"x")


def test_a_stream_is_closed_if_the_auth_gate_rejects_it(tenants: Tenants) -> None:
    tenants.enable_auth()
    assert tenants.error(tenants.stream("ann", Method.SNAPSHOT)) == DENIED


def test_a_forwarded_call_requires_the_access_level_of_its_method(stepped: SteppedNode, tenants: Tenants) -> None:
    tenants.enable_auth()
    peers, message = stepped.member.peers, rpc_pb2.MemberPromoteRequest(ID=99).SerializeToString()
    peers.respond = lambda _connection, call_id, code, text: stepped.engine.reply_errors(
        [(call_id, code, text.decode())]
    )
    cases = [("", ANONYMOUS), ("ann", DENIED), ("root", "etcdserver: member not found")]
    for call_id, (user, error) in enumerate(cases, 100):
        peers.requests.append(Mock(request_id=call_id, method=Method.MEMBER_PROMOTE, user=user, message=message))
        stepped.node.calls.dispatch_forwarded(stepped.member, monotonic())
        assert tenants.error(call_id) == error
