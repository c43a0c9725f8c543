"""The work of a write grows with the request and with the keys that it changes, and not with the rest of the state.

Each case runs at two sizes, and counts the lines of Python that validation, the prefetch and apply execute.
"""

from __future__ import annotations

import itertools
import sys
from collections.abc import Callable
from typing import Any

import pytest
from raftkv_node.pb import admin_pb2, rpc_pb2
from raftkv_node.store.errors import EtcdError
from raftkv_node.store.lease import state as lease_state
from raftkv_node.store.validate import check_txn

from tests.support.store.auth import add_role, add_user, change_password, delete_role, delete_user, grant, grant_role
from tests.support.store.driver import AsUser, Driver, Expiry, Login, TtlCheckpoint, batch_of

pytestmark = pytest.mark.interpreted("counts the lines that the interpreter executes")

Compare, Delete, Op = rpc_pb2.Compare, rpc_pb2.DeleteRangeRequest, rpc_pb2.RequestOp
Put, Range, Txn = rpc_pb2.PutRequest, rpc_pb2.RangeRequest, rpc_pb2.TxnRequest
Grant, Revoke = rpc_pb2.LeaseGrantRequest, rpc_pb2.LeaseRevokeRequest
SMALL, LARGE = 20, 200
LEASE, ANN, ROOT = 1, AsUser("ann"), AsUser("root")
ALL: dict[str, Any] = {"key": b"k", "range_end": b"l"}
FEW: dict[str, Any] = {"key": b"a", "range_end": b"b"}


def key(number: int) -> bytes:
    return b"k%04d" % number


def lines(driver: Driver, *requests: Any) -> int:
    """Returns the lines that an entry and its compaction execute. All requests must succeed."""
    counter, store, batch = itertools.count(1), driver.store, batch_of(*requests)

    def trace(*_: object) -> Any:
        return next(counter) and trace

    previous = sys.gettrace()
    sys.settrace(trace)
    try:
        errors = [check_txn(request, 10 * LARGE) for request in requests if isinstance(request, Txn)]
        needs = store.needs_of(batch, True)
        if needs is not None:
            store.cold_records(needs, {})
        results = store.apply(driver.index + 1, store.applied_term, batch, needs.decoded if needs else None).results
        driver.sweep()
    finally:
        sys.settrace(previous)
    assert results and not [result for result in (*errors, *results) if isinstance(result, EtcdError)]
    return next(counter)


def prepare(driver: Driver, size: int, state: Callable[[Driver, int], list[Any]]) -> Driver:
    """Enables auth, a quota and watch events, and applies the requests of `state` for each number below `size`."""
    driver.apply(add_user("root"), grant_role("root", "root"), add_user("ann"), add_role("app"))
    driver.apply(grant("app", b"a", b"l"), grant_role("ann", "app"), admin_pb2.Quota(prefix=b"a", max_keys=99))
    driver.apply(Grant(ID=LEASE, TTL=60), *[Put(key=b"c%d" % number, lease=LEASE) for number in range(9)])
    driver.apply(Put(key=b"a", value=b"1"), rpc_pb2.AuthEnableRequest())
    results = driver.apply(ROOT, *[request for number in range(size) for request in state(driver, number)])
    assert not any(isinstance(result, EtcdError) for result in results)
    driver.apply(ANN, Put(key=b"c", lease=LEASE))
    driver.store.watching(events=True, prev=True)
    return driver


STATES: dict[str, Callable[[Driver, int], list[Any]]] = {
    "keys": lambda _, n: [Put(key=key(n))],
    "deleted keys": lambda _, n: [Put(key=b"a" + key(n)), Delete(key=b"a" + key(n))],
    "versions": lambda _, n: [Put(key=b"a", value=key(n))],
    "leases": lambda _, n: [Grant(ID=100 + n, TTL=60)],
    "keys of the lease": lambda _, n: [Put(key=key(n), lease=LEASE)],
    "users": lambda _, n: [add_user(f"u{n}"), grant_role(f"u{n}", "app")],
    "sessions": lambda driver, n: [Login(key(n), driver.store.accounts.users["ann"])],
    "roles of the user": lambda _, n: [add_role(f"r{n}"), grant(f"r{n}", b"x" + key(n)), grant_role("ann", f"r{n}")],
    "permissions": lambda _, n: [grant("app", b"x" + key(n))],
    "quotas": lambda _, n: [admin_pb2.Quota(prefix=key(n), max_keys=1)],
}
_PUT = Op(request_put=Put(key=b"a2", value=b"value", lease=LEASE))
SMALL_WRITES: dict[str, list[Any]] = {
    "put": [ANN, Put(key=b"a", value=b"1")],
    "put with a lease and prev_kv": [ANN, Put(key=b"a1", lease=LEASE, prev_kv=True)],
    "put that keeps value and lease": [ANN, Put(key=b"a", ignore_value=True, ignore_lease=True)],
    "compare-and-put": [ANN, Txn(compare=[Compare(key=b"a2", target=Compare.MOD, mod_revision=0)], success=[_PUT])],
    "value comparison": [ANN, Txn(compare=[Compare(key=b"a", target=Compare.VALUE, value=b"1")], success=[_PUT])],
    "range comparison": [ANN, Txn(compare=[Compare(**FEW, result=Compare.GREATER)], success=[_PUT])],
    "lock": [ANN, Txn(success=[_PUT, Op(request_range=Range(**FEW, limit=1, sort_target=Range.CREATE))])],
    "count": [ANN, Txn(success=[_PUT, Op(request_range=Range(**ALL, count_only=True))])],
    "delete": [ANN, Delete(key=b"a2", prev_kv=True)],
    "delete a range": [ANN, Delete(**FEW, prev_kv=True)],
    "grant and revoke": [ANN, Grant(ID=2, TTL=60), Put(key=b"a", lease=2), Revoke(ID=2)],
    "checkpoint and expire": [ANN, Grant(ID=2, TTL=60), TtlCheckpoint({2: 5}), Expiry(2)],
    "add a user and a role": [ROOT, add_user("bob"), add_role("new"), grant("new", b"n"), grant_role("bob", "new")],
    "put after a change of another user": [ANN, Put(key=b"a", lease=LEASE)],
    "change a password": [ROOT, change_password("bob", "hash")],
    "delete a role": [ROOT, delete_role("new")],
    "delete a user": [ROOT, delete_user("bob")],
}


@pytest.mark.slow
@pytest.mark.parametrize("state", STATES)
def test_the_cpu_cost_of_a_small_write_does_not_grow_with_the_store_size(
    make_driver: Callable[..., Driver], monkeypatch: pytest.MonkeyPatch, state: str
) -> None:
    if state == "permissions":
        monkeypatch.setattr(lease_state, "MAX_UNORDERED_KEYS", 4)
    drivers = [prepare(make_driver(str(size)), size, STATES[state]) for size in (SMALL, LARGE)]
    counts = {name: [lines(driver, *requests) for driver in drivers] for name, requests in SMALL_WRITES.items()}
    assert not {name: (small, large) for name, (small, large) in counts.items() if large > 1.2 * small}


def _each(op: Callable[[bytes], rpc_pb2.RequestOp]) -> Callable[[int], list[Any]]:
    return lambda size: [ANN, Txn(success=[_PUT, *(op(key(number)) for number in range(size))])]


LARGE_WRITES: dict[str, Callable[[int], list[Any]]] = {
    "puts": _each(lambda k: Op(request_put=Put(key=k, lease=LEASE, prev_kv=True, ignore_value=True))),
    "deletions": _each(lambda k: Op(request_delete_range=Delete(key=k, prev_kv=True))),
    "range deletions": _each(lambda k: Op(request_delete_range=Delete(key=k, range_end=k + b"z"))),
    "ranges": _each(lambda k: Op(request_range=Range(key=k, range_end=b"l", limit=1))),
    "nested": _each(lambda k: Op(request_txn=Txn(success=[Op(request_put=Put(key=k))]))),
    "comparisons": lambda size: [ANN, Txn(compare=[Compare(key=key(n), version=1) for n in range(size)])],
    "range comparison": lambda _: [ANN, Txn(compare=[Compare(**ALL, target=Compare.VALUE)], success=[_PUT])],
    "range deletion": lambda _: [ANN, Delete(**ALL, prev_kv=True)],
    "revocation": lambda _: [ANN, Revoke(ID=LEASE)],
    "new quota": lambda _: [admin_pb2.Quota(prefix=b"k", max_keys=1)],
    "compaction": lambda size: [ROOT, *[Put(key=b"a")] * size, rpc_pb2.CompactionRequest(revision=2 * size)],
}


@pytest.mark.parametrize("name", LARGE_WRITES)
def test_the_cpu_cost_of_a_large_write_grows_linearly_with_its_size(
    make_driver: Callable[..., Driver], name: str
) -> None:
    small, large = (
        lines(prepare(make_driver(str(size)), size, STATES["keys of the lease"]), *LARGE_WRITES[name](size))
        for size in (SMALL, LARGE)
    )
    assert large < 1.2 * small * LARGE / SMALL
