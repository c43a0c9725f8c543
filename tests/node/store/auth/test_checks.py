"""Requests are authorized at apply time, by etcd's rules and identically on all members."""

from __future__ import annotations

import random
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
from raftkv_node.api.access import authorize_call
from raftkv_node.api.methods import Method
from raftkv_node.pb import rpc_pb2
from raftkv_node.raft.configuration import initial_configuration
from raftkv_node.store import commands
from raftkv_node.store import errors as e
from raftkv_node.store.auth import checks
from raftkv_node.store.auth.sessions import MAX_SESSIONS, Sessions, encode_proof, hash_token
from raftkv_node.store.backend.snapshot import SnapshotSink, SnapshotSource
from raftkv_node.store.budget import SLICE_KEYS

from tests.support.store.auth import (
    READ,
    READWRITE,
    WRITE,
    add_role,
    add_user,
    change_password,
    delete_role,
    delete_user,
    grant,
    grant_role,
    revoke,
    revoke_role,
)
from tests.support.store.driver import CLUSTER, AsUser, Driver, Login, batch_of

ENABLE, DISABLE = rpc_pb2.AuthEnableRequest(), rpc_pb2.AuthDisableRequest()
Put, Delete, Txn = rpc_pb2.PutRequest, rpc_pb2.DeleteRangeRequest, rpc_pb2.TxnRequest
Op, Compare, Range = rpc_pb2.RequestOp, rpc_pb2.Compare, rpc_pb2.RangeRequest
FOREIGN, OWN, EMPTY = 7, 8, 9
"""Lease IDs: with a key that only root may access, with a key that user `both` may access, and without keys."""


def enable(driver: Driver) -> None:
    """Creates users and leases, and enables auth.

    `reader` and `writer` have that access to [a, b). `both` can read and write [a, c), and `end` all keys from x.
    `none` has no permissions.
    """
    driver.apply(add_user("root", "hash"), grant_role("root", "root"))
    ranges = {"reader": READ, "writer": WRITE, "both": READWRITE}
    for name, kind in ranges.items():
        driver.apply(add_role(name), grant(name, b"a", b"b", kind), add_user(name, "hash"), grant_role(name, name))
    driver.apply(grant("both", b"b", b"c"), add_role("end"), grant("end", b"x", b"\0"))
    driver.apply(add_user("end", "hash"), grant_role("end", "end"), add_user("none", "hash"))
    for key, lease in ((b"n", FOREIGN), (b"a1", OWN), (b"", EMPTY)):
        driver.grant(lease)
        if key:
            driver.put(key, b"v", lease=lease)
    assert driver.apply(ENABLE)[0].header.revision


@pytest.fixture
def guarded(driver: Driver) -> Driver:
    enable(driver)
    return driver


def apply_as(driver: Driver, user: str, *requests: Any, **more: Any) -> list[Any]:
    """Applies requests as a user and returns the responses."""
    return driver.apply(AsUser(user, **more), *requests)[1:]


def nested_txn(*ops: Any, compare: tuple[Any, ...] = ()) -> Any:
    """Wraps the operations in nested transactions."""
    inner = Txn(compare=compare, success=ops)
    return Txn(failure=[Op(request_txn=Txn(failure=[Op(request_txn=inner)]))])


MOD = Compare(key=b"n", target=Compare.MOD, result=Compare.EQUAL)
CASES: list[tuple[str, Any, e.EtcdError | None]] = [
    ("", Put(key=b"a1"), e.USER_EMPTY),
    ("", rpc_pb2.LeaseGrantRequest(ID=11, TTL=9), e.USER_EMPTY),
    ("gone", Put(key=b"a1"), e.PERMISSION),
    ("none", Put(key=b"a1"), e.PERMISSION),
    ("none", rpc_pb2.LeaseGrantRequest(ID=11, TTL=9), None),
    ("none", rpc_pb2.LeaseRevokeRequest(ID=EMPTY), None),
    ("none", rpc_pb2.LeaseRevokeRequest(ID=OWN), e.PERMISSION),
    ("none", rpc_pb2.LeaseRevokeRequest(ID=99), e.LEASE_NOT_FOUND),
    ("none", rpc_pb2.CompactionRequest(revision=1), e.PERMISSION),
    ("reader", Put(key=b"a1"), e.PERMISSION),
    ("writer", Put(key=b"a1"), None),
    ("writer", Put(key=b"a1", prev_kv=True), e.PERMISSION),
    ("writer", Put(key=b"b"), e.PERMISSION),
    ("writer", Put(key=b"a1", lease=FOREIGN), e.PERMISSION),
    ("writer", Put(key=b"a1", lease=OWN), None),
    ("writer", Put(key=b"a1", lease=99), e.LEASE_NOT_FOUND),
    ("writer", Delete(key=b"a", range_end=b"b"), None),
    ("writer", Delete(key=b"a", range_end=b"b\0"), e.PERMISSION),
    ("writer", Delete(key=b"a", range_end=b"\0"), e.PERMISSION),
    ("writer", Delete(key=b"a", range_end=b"b", prev_kv=True), e.PERMISSION),
    ("both", Put(key=b"a1", prev_kv=True), None),
    ("both", Delete(key=b"a", range_end=b"c", prev_kv=True), None),
    ("both", rpc_pb2.LeaseRevokeRequest(ID=OWN), None),
    ("both", rpc_pb2.LeaseRevokeRequest(ID=FOREIGN), e.PERMISSION),
    ("end", Put(key=b"\xff\xff"), None),
    ("end", Delete(key=b"x", range_end=b"\0"), None),
    ("end", Delete(key=b"w", range_end=b"\0"), e.PERMISSION),
    ("both", nested_txn(Op(request_range=Range(key=b"a", range_end=b"c"))), None),
    ("both", nested_txn(Op(request_range=Range(key=b"n"))), e.PERMISSION),
    ("both", nested_txn(Op(request_put=Put(key=b"n"))), e.PERMISSION),
    ("both", nested_txn(Op(request_put=Put(key=b"a1", lease=FOREIGN))), e.PERMISSION),
    ("both", nested_txn(Op(request_delete_range=Delete(key=b"n"))), e.PERMISSION),
    ("both", nested_txn(compare=(MOD,)), e.PERMISSION),
    ("both", Txn(compare=[MOD]), e.PERMISSION),
    ("both", Txn(compare=[Compare(key=b"a", range_end=b"c")]), None),
    ("both", Txn(compare=[Compare(key=b"a", range_end=b"o")]), e.PERMISSION),
    ("both", nested_txn(Op(request_range=Range(key=b"a", range_end=b"o"))), e.PERMISSION),
    ("reader", nested_txn(Op(request_delete_range=Delete(key=b"a1"))), e.PERMISSION),
    ("reader", Put(key=b"a1", value=b"takes the fast path"), e.PERMISSION),
    ("writer", nested_txn(Op(request_put=Put(key=b"a1"))), None),
    ("writer", nested_txn(Op(request_put=Put(key=b"a1", prev_kv=True))), e.PERMISSION),
    ("writer", nested_txn(Op(request_delete_range=Delete(key=b"a1", prev_kv=True))), e.PERMISSION),
    ("both", add_role("mine"), e.PERMISSION),
    ("both", DISABLE, e.PERMISSION),
    ("", DISABLE, e.USER_EMPTY),
    ("root", Put(key=b"n", lease=FOREIGN, prev_kv=True), None),
    ("root", rpc_pb2.LeaseRevokeRequest(ID=FOREIGN), None),
    ("root", rpc_pb2.CompactionRequest(revision=2), None),
    ("root", delete_user("root"), e.INVALID_AUTH_MANAGEMENT),
    ("root", revoke_role("root", "root"), e.INVALID_AUTH_MANAGEMENT),
    ("root", delete_role("root"), e.INVALID_AUTH_MANAGEMENT),
    ("root", revoke_role("both", "both"), None),
    ("root", delete_role("both"), None),
    ("root", ENABLE, None),
]


@pytest.mark.parametrize(("user", "request_", "error"), CASES)
def test_requests_are_authorized_by_the_roles_of_the_user(
    guarded: Driver, user: str, request_: Any, error: e.EtcdError | None
) -> None:
    """A rejected request changes nothing.

    The cases include permission bypasses that etcd had: nested transactions (CVE-2026-33343), and `prev_kv` or a lease
    inside a transaction.
    """
    before = guarded.hash().hash, guarded.store.revision, guarded.store.accounts.revision, len(guarded.store.leases)
    (answer,) = apply_as(guarded, user, request_)
    if error is None:
        assert not isinstance(answer, e.EtcdError)
        return
    assert answer == error
    after = guarded.hash().hash, guarded.store.revision, guarded.store.accounts.revision, len(guarded.store.leases)
    assert after == before


def error_of(check, *arguments):
    try:
        check(*arguments)
    except e.EtcdError as error:
        return error
    return None


def test_a_deletion_returns_previous_values_only_if_its_whole_range_is_readable(guarded: Driver) -> None:
    apply_as(guarded, "root", grant("writer", b"a", b"", READ))
    assert apply_as(guarded, "writer", Delete(key=b"a", range_end=b"b", prev_kv=True)) == [e.PERMISSION]


@pytest.mark.parametrize(
    ("user", "end", "error"),
    [("reader", b"b", None), ("reader", b"o", e.PERMISSION), ("root", b"o", None), ("", b"b", e.USER_EMPTY)],
)
def test_a_read_that_bypasses_the_log_requires_its_whole_range(guarded: Driver, user, end, error) -> None:
    store = guarded.store
    for request in (Range(key=b"a", range_end=end), Txn(compare=[Compare(key=b"a", range_end=end)])):
        assert error_of(checks.authorize_read, store.accounts, store.leases, user, request) == error
    assert not user or store.accounts.permissions(user).may_watch(b"a", end) == (error is None)


@pytest.mark.parametrize(
    ("user", "lease", "error"), [("reader", OWN, None), ("reader", FOREIGN, e.PERMISSION), ("root", FOREIGN, None)]
)
def test_listing_a_lease_requires_read_permission_on_its_keys(guarded: Driver, user, lease, error) -> None:
    store = guarded.store
    assert error_of(checks.require_lease_read, store.accounts.permissions(user), store.leases, lease) == error


def test_only_a_known_and_current_token_identifies_a_user(guarded: Driver) -> None:
    accounts, user_of = guarded.store.accounts, checks.user_for_key_access
    accounts.sessions.tick(10.0, 300)
    assert user_of(accounts, b"") == ""
    assert user_of(accounts, encode_proof("both", accounts.revision)) == "both"
    assert error_of(user_of, accounts, hash_token(b"unknown")) == e.INVALID_AUTH_TOKEN
    assert error_of(user_of, accounts, encode_proof("both", 0, 10.0)) == e.INVALID_AUTH_TOKEN
    assert error_of(user_of, accounts, encode_proof("both", accounts.revision - 1)) == e.AUTH_OLD_REVISION


def test_a_name_claimed_while_auth_is_disabled_is_not_logged_as_the_caller(driver: Driver) -> None:
    assert checks.encode_caller(driver.store.accounts, "root") == b""
    enable(driver)
    assert checks.encode_caller(driver.store.accounts, "") == b""


@pytest.mark.parametrize(
    ("method", "action", "user", "error"),
    [
        (Method.AUTHENTICATE, "GET", "", None),
        (Method.STATUS, "GET", "", e.USER_EMPTY),
        (Method.MEMBER_LIST, "ACTIVATE", "none", None),  # The same bytes mean `linearizable` there.
        (Method.ALARM, "GET", "none", None),
        (Method.ALARM, "DEACTIVATE", "none", e.PERMISSION),
        (Method.SNAPSHOT, "GET", "both", e.PERMISSION),
        (Method.SNAPSHOT, "GET", "root", None),
    ],
)
def test_a_call_requires_the_access_level_of_its_method(guarded: Driver, method, action, user, error) -> None:
    message = rpc_pb2.AlarmRequest(action=action).SerializeToString()
    assert error_of(authorize_call, method, message, guarded.store.accounts, user) == error


def test_enabling_auth_requires_a_root_user_with_the_root_role(driver: Driver) -> None:
    assert driver.apply(ENABLE) == [e.ROOT_USER_MISSING]
    driver.apply(add_user("root"))
    assert driver.apply(ENABLE) == [e.ROOT_ROLE_MISSING]
    assert driver.apply(DISABLE)[0].header.revision and driver.store.accounts.revision == 2
    driver.apply(grant_role("root", "root"))
    assert driver.apply(ENABLE)[0].header.revision
    assert driver.store.accounts.enabled and driver.store.accounts.revision == 3
    assert apply_as(driver, "root", DISABLE)[0].header.revision
    assert not driver.store.accounts.enabled and driver.store.accounts.revision == 4


def test_enabling_auth_affects_later_requests_in_the_same_entry(driver: Driver) -> None:
    driver.apply(add_user("root"), grant_role("root", "root"))
    put = Put(key=b"k", value=b"v")
    answers = driver.apply(put, ENABLE, put, AsUser("root"), put, DISABLE, put, ENABLE, AsUser(""), put)
    assert [one if isinstance(one, e.EtcdError) else None for one in answers] == [
        None, None, e.USER_EMPTY, None, None, None, None, None, None, e.USER_EMPTY,
    ]  # fmt: skip


def test_writes_with_an_old_auth_revision_are_rejected(guarded: Driver) -> None:
    revision = guarded.store.accounts.revision
    put = Put(key=b"a1", value=b"v")
    assert apply_as(guarded, "both", put, revision=revision)[0].header.revision
    apply_as(guarded, "root", add_role("another"))
    for request in (put, Put(key=b"a1", prev_kv=True), Txn(success=[Op(request_put=put)]), Delete(key=b"a1")):
        assert apply_as(guarded, "both", request, revision=revision) == [e.AUTH_OLD_REVISION]
    assert apply_as(guarded, "root", add_role("more"), revision=revision)[0].header.revision, "as with etcd"


def test_member_updates_and_lease_expiry_require_no_authenticated_user(guarded: Driver) -> None:
    guarded.apply(rpc_pb2.Member(ID=5, name="five"))
    assert guarded.store.members[5]
    assert not isinstance(guarded.expire(OWN), e.EtcdError)
    assert b"a1" not in guarded.store.mvcc.index.live.slice(b"", None)


def test_every_non_internal_command_requires_a_user(guarded: Driver) -> None:
    """A newly added command kind requires the root role until it has its own rule."""
    for kind in sorted(commands.NAMES.keys() - commands.INTERNAL_KINDS - {commands.CALLER}):
        batch = commands.decode_batch(commands.encode_batch(1, 1, bytes((kind,)), [b""]))
        results = guarded.store.apply(guarded.index + 1, guarded.store.applied_term, batch).results
        assert results == [e.USER_EMPTY], kind


@pytest.mark.parametrize("may", [True, False])
def test_a_request_is_authorized_as_the_same_user_after_apply_pauses_and_resumes(guarded: Driver, may: bool) -> None:
    store, many = guarded.store, [b"a%05d" % number for number in range(2 * SLICE_KEYS)]
    for prefix in (b"", b"n"):
        guarded.apply(AsUser("root"), *[Put(key=prefix + key) for key in many])
    own, foreign = Delete(key=b"a0", range_end=b"a1"), Delete(key=b"na", range_end=b"nb")
    requests = [AsUser("both" if may else "none"), own, foreign, AsUser("root"), foreign]
    result = store.apply(guarded.index + 1, store.applied_term, batch_of(*requests), must_pause=lambda: True)
    assert store.paused
    while store.paused:
        result = store.resume()
    answers = [getattr(answer, "deleted", answer) for answer in guarded.parse(requests, result.results or [])]
    assert answers == [b"", len(many) if may else e.PERMISSION, e.PERMISSION, b"", len(many)]
    assert store.mvcc.index.live.count(b"a0", b"a1") == (0 if may else len(many))


@pytest.mark.parametrize("forbidden", [None, 0, SLICE_KEYS - 1])
def test_a_large_transaction_is_authorized_incrementally(guarded: Driver, forbidden: int | None) -> None:
    store = guarded.store
    nested = [nested_txn(Op(request_put=Put(key=b"n" if at == forbidden else b"a"))) for at in range(SLICE_KEYS)]
    # The nested transactions are in the branch that does not run, so only their authorization can pause.
    txn = Txn(success=[Op(request_put=Put(key=b"a2"))], failure=[Op(request_txn=inner) for inner in nested])
    requests, revision = [AsUser("both"), txn], store.revision
    result = store.apply(guarded.index + 1, store.applied_term, batch_of(*requests), must_pause=lambda: True)
    assert store.paused and store.revision == revision
    while store.paused:
        result = store.resume()
    answer = guarded.parse(requests, result.results or [])[1]
    assert (answer == e.PERMISSION, store.revision) == (forbidden is not None, revision + (forbidden is None))


@pytest.mark.parametrize("shape", ["flat", "large lease", "nested"])
def test_incremental_checks_of_a_large_transaction_detect_an_invalid_last_operation(
    guarded: Driver, shape: str
) -> None:
    store, keys = guarded.store, [b"a%05d" % number for number in range(SLICE_KEYS)]
    guarded.apply(AsUser("root"), rpc_pb2.LeaseGrantRequest(ID=77, TTL=60), *[Put(key=key, lease=77) for key in keys])
    puts = [Op(request_put=Put(key=key)) for key in keys]
    user, first, error = {
        "flat": ("both", puts, e.PERMISSION),
        "large lease": ("both", [Op(request_put=Put(key=b"a", lease=77))], e.PERMISSION),
        "nested": ("root", [Op(request_txn=Txn(success=[put])) for put in puts], e.LEASE_NOT_FOUND),
    }[shape]
    requests = [AsUser(user), Txn(success=[*first, Op(request_put=Put(key=b"n", lease=78))])]
    result = store.apply(guarded.index + 1, store.applied_term, batch_of(*requests), must_pause=lambda: True)
    assert store.paused
    while store.paused:
        result = store.resume()
    assert guarded.parse(requests, result.results or [])[1] == error


# Logging in.


def test_password_change_or_user_deletion_invalidates_tokens(guarded: Driver) -> None:
    accounts = guarded.store.accounts
    login = Login(b"token", accounts.users["both"])
    guarded.apply(login)
    apply_as(guarded, "root", ENABLE)  # Enabling auth again keeps the sessions.
    assert accounts.sessions.user_of(hash_token(b"token")) == "both"
    apply_as(guarded, "root", change_password("both", "other"))
    assert accounts.sessions.user_of(hash_token(b"token")) == ""
    assert guarded.apply(login) == [e.AUTH_FAILED], "the login was checked against the old password"
    guarded.apply(Login(b"token", accounts.users["both"]))
    assert accounts.sessions.user_of(hash_token(b"token")) == "both"
    apply_as(guarded, "root", delete_user("both"))
    assert accounts.sessions.user_of(hash_token(b"token")) == ""
    assert guarded.apply(login) == [e.AUTH_FAILED]
    apply_as(guarded, "root", DISABLE)
    assert guarded.apply(Login(b"token", accounts.users["end"])) == [e.AUTH_NOT_ENABLED]


def test_user_without_a_password_cannot_get_a_token(guarded: Driver) -> None:
    apply_as(guarded, "root", add_user("cert", no_password=True))
    assert guarded.apply(Login(b"token", guarded.store.accounts.users["cert"])) == [e.AUTH_FAILED]


def test_idle_tokens_expire_and_the_number_of_tokens_is_limited() -> None:
    sessions = Sessions()
    sessions.begin(b"early", "ann")
    sessions.tick(1000.0, 300)
    sessions.begin(b"idle", "bob")
    sessions.tick(1299.0, 300)
    assert sessions.user_of(b"early") == "ann"
    sessions.tick(1300.0, 300)
    assert (sessions.user_of(b"idle"), sessions.user_of(b"early")) == ("", "ann")
    for number in range(MAX_SESSIONS):
        sessions.begin(b"%d" % number, "bob")
    assert len(sessions) == MAX_SESSIONS
    assert (sessions.user_of(b"early"), sessions.user_of(b"0")) == ("", "bob"), "the oldest token was evicted"


def test_auth_state_survives_a_restart(make_driver: Callable[..., Driver]) -> None:
    driver = make_driver()
    enable(driver)
    driver.commit()
    again = driver.reopen()
    assert apply_as(again, "", Put(key=b"a1")) == [e.USER_EMPTY]
    assert apply_as(again, "both", Put(key=b"n")) == [e.PERMISSION]
    apply_as(again, "root", DISABLE)
    again.commit()
    assert not again.reopen().store.accounts.enabled


def snapshot(driver: Driver, into: Path) -> None:
    """Writes the snapshot that another member would receive."""
    driver.commit()
    source = SnapshotSource(driver.store.backend, CLUSTER, initial_configuration([1]).encode())
    sink = SnapshotSink(into, CLUSTER, 1 << 30)
    sink.feed(source.read(1 << 30))
    sink.finish()


def test_etcd_14571_authorization_is_identical_after_a_snapshot_or_restart(
    make_driver: Callable[..., Driver], tmp_path: Path
) -> None:
    driver, behind = make_driver("one"), make_driver("two")
    behind.put(b"k", b"v")
    enable(driver)
    apply_as(driver, "root", grant("reader", b"n"), revoke("both", b"b", b"c"))
    snapshot(driver, tmp_path / "taken")
    behind.store.replace(make_driver("taken").store).close()
    driver.commit()
    members = [driver, behind, driver.reopen()]
    for name in ("reader", "writer", "both", "end", "none", "gone", ""):
        for key in (b"a1", b"b1", b"n", b"x1"):
            put, delete = Put(key=key, value=name.encode()), Delete(key=key, prev_kv=True)
            answers = [apply_as(member, name, put, delete) for member in members[1:]]
            assert answers[0] == answers[1]
    assert members[1].hash().hash == members[2].hash().hash


def test_installing_a_snapshot_keeps_only_tokens_that_are_still_valid(
    make_driver: Callable[..., Driver], tmp_path: Path
) -> None:
    driver, behind = make_driver("one"), make_driver("two")
    for one in (driver, behind):
        enable(one)
        one.apply(*(Login(name.encode(), one.store.accounts.users[name]) for name in ("both", "end", "none")))
    apply_as(driver, "root", change_password("end", "other"), delete_user("none"), revoke("both", b"b", b"c"))
    snapshot(driver, tmp_path / "taken")
    behind.store.replace(make_driver("taken").store).close()
    sessions = behind.store.accounts.sessions
    assert sessions.items() == [(hash_token(b"both"), "both")]
    assert apply_as(behind, "both", Put(key=b"b1")) == [e.PERMISSION]


def test_adjacent_permission_ranges_are_merged(guarded: Driver) -> None:
    permissions = guarded.store.accounts.permissions("both")
    assert permissions is not None
    assert permissions.may_read(b"a", b"c") and permissions.may_read(b"a5", b"") and permissions.may_read(b"b", b"b\0")
    assert not (
        permissions.may_read(b"a", b"c\0") or permissions.may_read(b"a", b"\0") or permissions.may_read(b"`", b"b")
    )


def test_cached_permissions_follow_every_change_of_users_and_roles(driver: Driver) -> None:
    choose, names, keys = random.Random(1).choice, ("root", "x", "y"), (b"a", b"b")
    for step in range(1500):
        user, role, key = choose(names), choose(names), choose(keys)
        additions = [add_user(user), add_role(role), grant_role(user, role), grant(role, key)]
        removals = [delete_user(user), delete_role(role), revoke_role(user, role), revoke(role, key)]
        driver.apply(choose([*additions * 3, *removals]))
        if step % 500 == 250:
            driver.commit()
            driver = driver.reopen()
        accounts = driver.store.accounts
        assert accounts.holders(role) == sorted(name for name, found in accounts.users.items() if role in found.roles)
        for name in names:
            permissions = accounts.permissions(name)
            assert (permissions is None) == (name not in accounts.users)
            if permissions is not None:
                roles = accounts.users[name].roles
                granted = {
                    p.key for held in roles if held in accounts.roles for p in accounts.roles[held].keyPermission
                }
                assert permissions.is_root == ("root" in roles)
                assert {item for item in keys if item in permissions.writes} == granted
    driver.close()


def test_expiry_of_one_token_does_not_exempt_the_users_other_tokens_from_revocation(guarded: Driver) -> None:
    sessions = guarded.store.accounts.sessions
    for now, token in ((1000.0, b"expired"), (1200.0, b"valid")):
        sessions.tick(now, 300)
        sessions.begin(token, "reader")
    sessions.tick(1300.0, 300)
    assert (sessions.user_of(b"expired"), sessions.user_of(b"valid")) == ("", "reader")
    apply_as(guarded, "root", delete_user("reader"))
    assert sessions.user_of(b"valid") == ""
