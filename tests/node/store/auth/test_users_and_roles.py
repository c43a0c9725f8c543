"""Users and roles behave as in etcd, and survive restarts and snapshots."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
from raftkv_node.pb import rpc_pb2
from raftkv_node.raft.configuration import initial_configuration
from raftkv_node.store import errors as e
from raftkv_node.store.auth.apply import MAX_NAME_BYTES
from raftkv_node.store.backend.snapshot import SnapshotSink, SnapshotSource
from raftkv_node.store.errors import StoreCorrupt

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
from tests.support.store.driver import CLUSTER, TERM, Driver, batch_of


def state(driver: Driver) -> tuple[int, dict[str, bytes], dict[str, bytes]]:
    """Returns the auth revision, the users and the roles."""
    accounts = driver.store.accounts
    users = {name: user.SerializeToString(deterministic=True) for name, user in accounts.users.items()}
    roles = {name: role.SerializeToString(deterministic=True) for name, role in accounts.roles.items()}
    return accounts.revision, users, roles


REFUSED = [
    (add_user(""), e.USER_EMPTY),
    (add_user("ann"), e.USER_EXISTS),
    (add_user("é" * MAX_NAME_BYTES), e.NAME_TOO_LONG),
    (delete_user("bob"), e.USER_NOT_FOUND),
    (change_password("bob", "x"), e.USER_NOT_FOUND),
    (grant_role("bob", "reader"), e.USER_NOT_FOUND),
    (grant_role("ann", "nobody"), e.ROLE_NOT_FOUND),
    (revoke_role("bob", "reader"), e.USER_NOT_FOUND),
    (revoke_role("ann", "writer"), e.ROLE_NOT_GRANTED),
    (add_role(""), e.ROLE_EMPTY),
    (add_role("reader"), e.ROLE_EXISTS),
    (add_role("r" * (MAX_NAME_BYTES + 1)), e.NAME_TOO_LONG),
    (delete_role("nobody"), e.ROLE_NOT_FOUND),
    (rpc_pb2.AuthRoleGrantPermissionRequest(name="reader"), e.PERMISSION_NOT_GIVEN),
    (grant("reader", b""), e.INVALID_AUTH_MANAGEMENT),
    (grant("reader", b"b", b"a"), e.INVALID_AUTH_MANAGEMENT),
    (grant("reader", b"b", b"b"), e.INVALID_AUTH_MANAGEMENT),
    (grant("nobody", b"a"), e.ROLE_NOT_FOUND),
    (revoke("nobody", b"a"), e.ROLE_NOT_FOUND),
    (revoke("reader", b"a", b"c"), e.PERMISSION_NOT_GRANTED),
]


@pytest.mark.parametrize(("request_", "error"), REFUSED, ids=lambda one: getattr(one, "message", type(one).__name__))
def test_invalid_requests_return_etcd_errors_and_change_nothing(
    driver: Driver, request_: Any, error: e.EtcdError
) -> None:
    driver.apply(add_user("ann"), add_role("reader"), add_role("writer"), grant("reader", b"a"))
    driver.apply(grant_role("ann", "reader"))
    before = state(driver)
    assert driver.apply(request_) == [error]
    assert state(driver) == before


def test_each_change_increments_the_auth_revision_but_not_the_kv_revision(driver: Driver) -> None:
    driver.put(b"k", b"v")
    changes = [
        add_user("ann"), add_role("reader"), grant("reader", b"a", b"b", READ), grant_role("ann", "reader"),
        change_password("ann", "other"), revoke("reader", b"a", b"b"), revoke_role("ann", "reader"),
        grant_role("ann", "reader"), delete_role("reader"), delete_user("ann"),
    ]  # fmt: skip
    for number, change in enumerate(changes, start=2):
        (answer,) = driver.apply(change)
        assert (answer.header.revision, answer.header.raft_term) == (2, TERM)
        assert driver.store.accounts.revision == number
    assert state(driver)[1:] == ({}, {})


def test_granting_a_role_twice_changes_nothing(driver: Driver) -> None:
    driver.apply(add_user("ann"), grant_role("ann", "root"))
    before = state(driver)
    assert driver.apply(grant_role("ann", "root"))[0].header.revision
    assert state(driver) == before


def test_a_user_without_a_password_never_gets_one(driver: Driver) -> None:
    driver.apply(add_user("ann", "hash", no_password=True), change_password("ann", "hash"))
    assert driver.store.accounts.users["ann"].password == b""


def test_deleted_role_is_revoked_from_all_users(driver: Driver) -> None:
    driver.apply(add_role("a"), add_role("b"), add_user("ann"), add_user("bob"))
    driver.apply(grant_role("ann", "b"), grant_role("ann", "a"), grant_role("bob", "b"))
    assert driver.store.accounts.users["ann"].roles == ["a", "b"]
    driver.apply(delete_role("b"))
    assert [driver.store.accounts.users[name].roles for name in ("ann", "bob")] == [["a"], []]


def test_permission_for_the_same_range_replaces_the_previous_one(driver: Driver) -> None:
    driver.apply(add_role("r"), grant("r", b"b"), grant("r", b"a", b"z", READ), grant("r", b"a", b"c", READ))
    driver.apply(grant("r", b"a", b"c", WRITE))
    granted = [(one.key, one.range_end, one.permType) for one in driver.store.accounts.roles["r"].keyPermission]
    assert granted == [(b"a", b"z", READ), (b"a", b"c", WRITE), (b"b", b"", READWRITE)]


def test_permissions_for_different_keys_do_not_replace_each_other(driver: Driver) -> None:
    driver.apply(add_role("r"), grant("r", b"a"), grant("r", b"b"))
    assert [granted.key for granted in driver.store.accounts.roles["r"].keyPermission] == [b"a", b"b"]


def test_the_root_user_and_role_can_be_deleted_while_auth_is_disabled(driver: Driver) -> None:
    driver.apply(add_user("root"), add_role("root"), grant_role("root", "root"))
    results = driver.apply(revoke_role("root", "root"), delete_role("root"), delete_user("root"))
    assert not any(isinstance(result, e.EtcdError) for result in results)


def build(driver: Driver) -> None:
    driver.apply(add_user("ann"), add_user("bob", no_password=True), add_user("gone"), add_role("r"), add_role("gone"))
    driver.apply(grant("r", b"a", b"\0"), grant_role("ann", "r"), delete_user("gone"), delete_role("gone"))
    driver.commit()


def test_users_and_roles_survive_a_restart(make_driver: Callable[..., Driver]) -> None:
    driver = make_driver()
    build(driver)
    before = state(driver)
    assert before[0] == 10 and len(before[1]) == 2
    assert state(driver.reopen()) == before


def test_snapshots_include_users_and_roles(make_driver: Callable[..., Driver], tmp_path: Path) -> None:
    driver = make_driver()
    build(driver)
    source = SnapshotSource(driver.store.backend, CLUSTER, initial_configuration([1]).encode())
    sink = SnapshotSink(tmp_path / "taken", CLUSTER, 1 << 30)
    sink.feed(source.read(1 << 30))
    sink.finish()
    taken, other = make_driver("taken"), make_driver("other")
    assert state(taken) == state(driver)
    other.store.replace(taken.store).close()
    assert state(other) == state(driver)


@pytest.mark.parametrize("record", [(b"s", b"1234567"), (b"u\xff", b""), (b"uann", b"\xff"), (b"x", b"")])
def test_malformed_auth_record_is_reported_as_corruption(
    make_driver: Callable[..., Driver], record: tuple[bytes, bytes]
) -> None:
    driver = make_driver()
    backend = driver.store.backend
    with backend.env.begin(write=True, db=backend.database.tables[b"accounts"]) as txn:
        txn.put(*record)
    with pytest.raises(StoreCorrupt, match="cannot be read"):
        driver.reopen()


def test_malformed_request_is_rejected_without_effect(driver: Driver) -> None:
    batch = batch_of(add_user("ann"))
    batch.payloads[0] = b"\xff"
    assert driver.store.apply(driver.index + 1, TERM, batch).results == [e.MALFORMED_REQUEST]
    assert driver.store.accounts.revision == 1
