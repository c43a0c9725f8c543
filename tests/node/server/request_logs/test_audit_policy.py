"""The requests that the audit log selects, and the fields that it records."""

from __future__ import annotations

import itertools
import json
import random
from typing import Any

import pytest
from google.protobuf.descriptor import FieldDescriptor
from raftkv_node.api.methods import Method
from raftkv_node.pb import admin_pb2, auth_pb2, election_pb2, lock_pb2, rpc_pb2
from raftkv_node.server.request_logs import audit_policy
from raftkv_node.server.request_logs.audit_policy import ADMINISTRATIVE_METHODS, AuditPolicy, touches
from raftkv_node.util.key_text import text_key

POLICY = AuditPolicy([b"/w/"], [b"/r/"])
SECRET_FIELDS = {"value", "password", "hashedPassword", "records", "data"}


def describe(method: Method, request: Any) -> Any:
    assert method in POLICY.methods
    return POLICY.describe(method, request.SerializeToString())


def put(key: bytes) -> rpc_pb2.RequestOp:
    return rpc_pb2.RequestOp(request_put=rpc_pb2.PutRequest(key=key, value=b"v"))


@pytest.mark.slow
def test_audit_records_are_marked_as_truncated_if_a_batch_has_too_many_large_transactions_to_parse() -> None:
    large = rpc_pb2.TxnRequest(success=[put(b"other")] * 4000).SerializeToString()
    small = rpc_pb2.TxnRequest(success=[put(b"/w/small")]).SerializeToString()
    compare_and_put = rpc_pb2.TxnRequest(
        compare=[rpc_pb2.Compare(key=b"/w/pod", target=rpc_pb2.Compare.MOD, mod_revision=5)],
        success=[rpc_pb2.RequestOp(request_put=rpc_pb2.PutRequest(key=b"/w/pod", value=bytes(2 * len(large))))],
    ).SerializeToString()
    *flood, first, second = POLICY.describe_all(Method.TXN, [*[large] * 20, small, compare_and_put])
    assert flood == [None] * 17 + [{"operations": [], "truncated": True}] * 3
    assert [details["operations"][0]["key"] for details in (first, second)] == ["/w/small", "/w/pod"]
    assert POLICY.describe_all(Method.TXN, [large]) == [None]


def test_a_range_matches_an_audited_prefix_if_and_only_if_it_covers_a_key_with_that_prefix() -> None:
    def strings(longest: int) -> list[bytes]:
        return [bytes(item) for size in range(1, longest + 1) for item in itertools.product(b"\0a\xff", repeat=size)]

    keys = strings(3)
    for prefix, start, end in itertools.product(strings(2), strings(2), strings(2)):
        if start < end or end == b"\0":
            expected = any(key.startswith(prefix) and start <= key and (end == b"\0" or key < end) for key in keys)
            assert touches((prefix,), start, end) == expected, (prefix, start, end)


@pytest.mark.parametrize(
    ("method", "message", "recorded"),
    [
        (Method.PUT, rpc_pb2.PutRequest(key=b"/w/a"), True),
        (Method.PUT, rpc_pb2.PutRequest(key=b"/w"), False),
        (Method.PUT, rpc_pb2.PutRequest(key=b"/r/a"), False),
        (Method.PUT, rpc_pb2.PutRequest(key=b"/r/a", prev_kv=True), True),
        (Method.DELETE_RANGE, rpc_pb2.DeleteRangeRequest(key=b"\0", range_end=b"\0"), True),
        (Method.DELETE_RANGE, rpc_pb2.DeleteRangeRequest(key=b"/r/a", prev_kv=True), True),
        (Method.RANGE, rpc_pb2.RangeRequest(key=b"/w/a"), False),
        (Method.RANGE, rpc_pb2.RangeRequest(key=b"/", range_end=b"0"), True),
        (Method.TXN, rpc_pb2.TxnRequest(compare=[rpc_pb2.Compare(key=b"/r/a")]), True),
        (Method.TXN, rpc_pb2.TxnRequest(compare=[rpc_pb2.Compare(key=b"/w/a")], success=[put(b"/x")]), False),
        (Method.WATCH, rpc_pb2.WatchRequest(create_request=rpc_pb2.WatchCreateRequest(key=b"/r/a")), True),
        (Method.WATCH, rpc_pb2.WatchRequest(cancel_request=rpc_pb2.WatchCancelRequest()), False),
        (Method.LOCK, lock_pb2.LockRequest(name=b"/w"), True),
        (Method.UNLOCK, lock_pb2.UnlockRequest(key=b"/w/1"), True),
        (Method.PROCLAIM, election_pb2.ProclaimRequest(leader=election_pb2.LeaderKey(key=b"/w/1")), True),
        (Method.OBSERVE, election_pb2.LeaderRequest(name=b"/r"), True),
        (Method.LEASE_REVOKE, rpc_pb2.LeaseRevokeRequest(ID=1), True),
        (Method.LEASE_TIME_TO_LIVE, rpc_pb2.LeaseTimeToLiveRequest(ID=1), False),
        (Method.LEASE_TIME_TO_LIVE, rpc_pb2.LeaseTimeToLiveRequest(ID=1, keys=True), True),
        (Method.ALARM, rpc_pb2.AlarmRequest(), False),
        (Method.ALARM, rpc_pb2.AlarmRequest(action=rpc_pb2.AlarmRequest.DEACTIVATE), True),
        (Method.FOLLOW, admin_pb2.FollowStep(phase=admin_pb2.FOLLOW_PHASE_FOLLOWING), False),
        (Method.FOLLOW, admin_pb2.FollowStep(phase=admin_pb2.FOLLOW_PHASE_TAKING_OVER), True),
    ],
)
def test_requests_are_audited_by_key_prefix_and_by_whether_they_read_or_write(
    method: Method, message: Any, recorded: bool
) -> None:
    assert (describe(method, message) is not None) == recorded


def test_only_administrative_requests_are_audited_if_no_prefixes_are_configured() -> None:
    methods = AuditPolicy([], []).methods
    assert methods == ADMINISTRATIVE_METHODS
    assert not methods & {Method.PUT, Method.TXN, Method.RANGE, Method.LEASE_GRANT, Method.LEASE_KEEP_ALIVE}
    assert {Method.AUTHENTICATE, Method.USER_ADD, Method.MEMBER_REMOVE, Method.SET_SETTINGS, Method.COMPACT} <= methods


def test_the_record_of_a_transaction_lists_audited_operations_of_both_branches_and_nested_transactions() -> None:
    nested = rpc_pb2.RequestOp(request_txn=rpc_pb2.TxnRequest(success=[put(b"/w/deep")]))
    request = rpc_pb2.TxnRequest(
        compare=[rpc_pb2.Compare(key=b"/r/a", value=b"v")], success=[put(b"/x"), put(b"/w/a")], failure=[nested]
    )
    assert describe(Method.TXN, request) == {
        "operations": [
            {"type": "put", "key": "/w/a", "branch": "success"},
            {"type": "put", "key": "/w/deep", "branch": "failure"},
            {"type": "compare", "key": "/r/a", "branch": "compare"},
        ]
    }


def test_administrative_requests_are_recorded_with_their_arguments() -> None:
    permission = auth_pb2.Permission(permType=auth_pb2.Permission.WRITE, key=b"a\xff", range_end=b"b")
    assert describe(
        Method.ROLE_GRANT_PERMISSION, rpc_pb2.AuthRoleGrantPermissionRequest(name="r", perm=permission)
    ) == {"request": {"name": "r", "perm": {"permType": "WRITE", "key": "a\\xff", "range_end": "b"}}}
    settings = admin_pb2.Settings(replicas=5, leaving=[2**64 - 1], zones={0xAB: "z"})
    assert describe(Method.SET_SETTINGS, admin_pb2.SetSettingsRequest(settings=settings)) == {
        "request": {"settings": {"replicas": 5, "leaving": ["ffffffffffffffff"], "zones": {"ab": "z"}}}
    }


def fill(message: Any, depth: int = 0) -> None:
    """Sets every field. Values and passwords contain SECRET, and all other strings are keys under both prefixes."""
    for field in message.DESCRIPTOR.fields:
        current = getattr(message, field.name)
        if field.message_type is not None:
            if depth < 4 and not field.message_type.GetOptions().map_entry:
                fill(current.add() if hasattr(current, "add") else current, depth + 1)
            continue
        text = "SECRET" if field.name in SECRET_FIELDS else "/key"
        value = {FieldDescriptor.TYPE_STRING: text, FieldDescriptor.TYPE_BYTES: text.encode()}.get(field.type, 1)
        if hasattr(current, "append"):
            current.append(value)
        elif field.containing_oneof is None or field.name == "value":
            setattr(message, field.name, value)


def test_no_record_of_any_method_contains_a_value_or_a_password() -> None:
    policy = AuditPolicy([b"/"], [b"/"])
    with_secrets = set()
    for method in Method:
        request = method.request()
        fill(request)
        if method == Method.TXN:
            request.success.append(rpc_pb2.RequestOp(request_put=rpc_pb2.PutRequest(key=b"/key", value=b"SECRET")))
        message = request.SerializeToString()
        if method in policy.methods:
            details = policy.describe(method, message)
            assert "SECRET" not in json.dumps(details), method
            if details is not None and b"SECRET" in message:
                with_secrets.add(method)
    assert {Method.PUT, Method.TXN, Method.CAMPAIGN, Method.AUTHENTICATE, Method.USER_ADD} <= with_secrets


def test_binary_keys_are_losslessly_escaped_as_printable_ascii() -> None:
    generator = random.Random(1)
    for key in (bytes(range(256)), b'\\x41"\n{', *(generator.randbytes(20) for _ in range(200))):
        text = describe(Method.PUT, rpc_pb2.PutRequest(key=b"/w/" + key))["operations"][0]["key"]
        assert text.isascii() and text.isprintable() and text_key(text) == b"/w/" + key


def test_the_record_of_a_huge_request_is_limited_in_size_and_marked_as_truncated() -> None:
    reads = [rpc_pb2.Compare(key=b"/r/" + b"\xff" * 10_000)] * 128
    details = describe(Method.TXN, rpc_pb2.TxnRequest(compare=reads, failure=[put(b"/w/last")]))
    assert details["truncated"] and details["operations"][0]["key"] == "/w/last"
    assert len(json.dumps(details)) < 1 << 20, "a record fits into the smallest file"
    padding = [rpc_pb2.RequestOp()] * (audit_policy.MAX_EXAMINED_OPERATIONS + 1)
    hidden = rpc_pb2.TxnRequest(success=[*padding, put(b"/w/hidden")])
    assert describe(Method.TXN, hidden) == {"operations": [], "truncated": True}


def test_malformed_requests_raise_no_exception() -> None:
    generator = random.Random(2)
    for method in POLICY.methods:
        for _ in range(30):
            json.dumps(POLICY.describe(method, generator.randbytes(generator.randrange(8))))
    assert POLICY.describe(Method.USER_ADD, b"\xff") == {"request": {}}
