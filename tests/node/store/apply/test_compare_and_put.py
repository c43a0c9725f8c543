"""The compare-and-put fast path gives the same results as the general transaction path."""

from __future__ import annotations

from collections.abc import Callable
from itertools import product
from pathlib import Path

import pytest
from google.protobuf.message import DecodeError
from hypothesis import given, settings
from hypothesis import strategies as st
from raftkv_node.api.kv import admit_txns
from raftkv_node.pb import rpc_pb2
from raftkv_node.store import commands
from raftkv_node.store.apply.compare_and_put import is_permitted, match_compare_and_put
from raftkv_node.store.apply.prefetch import is_plain
from raftkv_node.store.auth.checks import Caller
from raftkv_node.store.commands import Batch
from raftkv_node.store.encoding import field, varint
from raftkv_node.store.errors import LEASE_NOT_FOUND, REQUEST_TOO_LARGE, TOO_MANY_OPERATIONS, EtcdError
from raftkv_node.store.operations import Txn
from raftkv_node.store.store import Store
from raftkv_node.store.validate import check_txn, is_read_only

from tests.support.store.auth import READ, WRITE, add_role, add_user, grant, grant_role
from tests.support.store.driver import KINDS, TERM, AsUser, Driver, batch_of, fast_folder

LEASE = 7
KEYS = (b"a", b"b", b"k" * 120, b"k" * 200)
UNKNOWN = (b"\x78\x05", b"\x82\x04\x01z", b"\x22\x00", b"\x20\x01", b"\x10\x00", b"\x08\x01", b"\x40\x01", b"\x62\x01a")
"""Extra protobuf fields. Some are valid in one of the messages, and others are unknown."""


def make_compare_and_put(
    key: bytes, revision: int, value: bytes = b"v", lease: int = 0, put: bytes = b"", read: bytes = b""
) -> rpc_pb2.TxnRequest:
    """Returns a compare-and-put transaction as etcd clients build it."""
    equal, mod = rpc_pb2.Compare.EQUAL, rpc_pb2.Compare.MOD
    compare = rpc_pb2.Compare(key=key, result=equal, target=mod, mod_revision=revision)
    write = rpc_pb2.RequestOp(request_put=rpc_pb2.PutRequest(key=put or key, value=value, lease=lease))
    failure = [rpc_pb2.RequestOp(request_range=rpc_pb2.RangeRequest(key=read))] if read else []
    return rpc_pb2.TxnRequest(compare=[compare], success=[write], failure=failure)


def padded_varint(number: int, size: int) -> bytes:
    """Encodes a varint padded to at least `size` bytes."""
    encoded = bytearray(varint(number))
    while len(encoded) < size:
        encoded[-1] |= 128
        encoded.append(0)
    return bytes(encoded)


@st.composite
def messages(draw: st.DrawFn, fields: list[bytes]) -> bytes:
    """Joins the fields of a message. Sometimes reorders them, or adds, drops or duplicates a field."""
    change = draw(st.sampled_from(["", "", "", "", "", "", "order", "less", "twice", "more"]))
    if change == "order":
        fields = draw(st.permutations(fields))
    elif change and fields:
        at = draw(st.integers(0, len(fields) - 1))
        if change == "more":
            fields = [*fields[:at], draw(st.sampled_from(UNKNOWN)), *fields[at:]]
        else:
            fields = [*fields[:at], *fields[at : at + 1] * (2 if change == "twice" else 0), *fields[at + 1 :]]
    return b"".join(fields)


@st.composite
def payloads(draw: st.DrawFn) -> bytes:
    """Generates serialized compare-and-put transactions and near misses."""

    def inside(tag: bytes, fields: list[bytes]) -> bytes:
        content = draw(messages(fields))
        return tag + padded_varint(len(content), draw(st.sampled_from([1, 1, 1, 1, 1, 1, 1, 2, 4]))) + content

    keys = st.sampled_from([*KEYS, KEYS[0], KEYS[0], b""] if draw(st.integers(0, 9)) == 0 else KEYS[:1] * 6 + KEYS)
    revision = draw(st.one_of(st.integers(0, 12), st.integers(0, 12), st.sampled_from([-1, 1 << 62, (1 << 63) - 1])))
    number = padded_varint(revision, draw(st.sampled_from([1, 1, 10])))
    compare = inside(b"\x0a", [b"\x10\x02", field(b"\x1a", draw(keys)), b"\x30" + number])
    value = draw(st.sampled_from([b"", b"1", b"1", b"2", b"v" * 127, b"v" * 20_000]))
    lease = draw(
        st.sampled_from([b"", b"", b"", b"\x18\x07", b"\x18\x07", b"\x18\x08", b"\x18\x00", b"\x18" + varint(-9)])
    )
    put = inside(b"\x12", [field(b"\x0a", draw(keys)), field(b"\x12", value), lease])
    fields = [compare, inside(b"\x12", [put])]
    if draw(st.integers(0, 3)):
        fields.append(inside(b"\x1a", [inside(b"\x0a", [field(b"\x0a", draw(keys))])]))
    return draw(messages(fields))


def parsed(payload: bytes) -> rpc_pb2.TxnRequest | None:
    try:
        return rpc_pb2.TxnRequest.FromString(payload)
    except DecodeError:
        return None


@pytest.mark.slow
@given(payloads())
@settings(max_examples=200, deadline=None)
def test_fast_path_matches_only_valid_compare_and_put_transactions(payload: bytes) -> None:
    found, request = match_compare_and_put(payload), parsed(payload)
    if found is None:
        return
    assert request is not None and check_txn(request) is None and not is_read_only(request)
    put = request.success[0].request_put
    assert (found.compared, found.revision) == (request.compare[0].key, request.compare[0].mod_revision)
    assert (found.key, found.lease) == (put.key, put.lease)
    assert found.read == (request.failure[0].request_range.key if request.failure else b"")
    general = make_compare_and_put(found.compared, found.revision, put.value, found.lease, found.key, found.read)
    assert request == general


@pytest.mark.slow
@given(st.binary(max_size=60), st.integers(0, 60))
@settings(max_examples=200, deadline=None)
def test_fast_path_parser_handles_arbitrary_bytes(noise: bytes, at: int) -> None:
    whole = make_compare_and_put(b"key", 5, read=b"key").SerializeToString()
    for payload in (noise, whole[:at], whole[:at] + noise, whole[:at] + noise + whole[at + len(noise) :]):
        if match_compare_and_put(payload) is not None:
            assert parsed(payload) is not None


def test_kubernetes_transactions_use_the_fast_path() -> None:
    key = b"/registry/leases/kube-node-lease/" + b"n" * 150
    for request in (
        make_compare_and_put(key, 1 << 40, b"v" * 300, read=key),
        make_compare_and_put(key, 0, b"v" * 1_500_000, read=key),
        make_compare_and_put(key, 0, lease=1 << 62),
    ):
        assert match_compare_and_put(request.SerializeToString()) is not None


@pytest.mark.slow
@given(
    st.lists(st.lists(st.one_of(payloads(), payloads(), st.none()), min_size=1, max_size=8), max_size=6),
    st.booleans(),
    st.booleans(),
    st.booleans(),
)
@settings(max_examples=60, deadline=None)
def test_fast_path_and_general_path_give_identical_results(
    entries: list[list[bytes | None]], want: bool, events: bool, prev: bool
) -> None:
    """Compares response bytes, events, records, counters and the hash. `None` represents a plain put."""
    with fast_folder() as one, fast_folder() as other:
        ways = [Driver(Path(folder)) for folder in (one, other)]
        for driver in ways:
            driver.grant(LEASE)
            driver.store.watching(events, prev)
        for requests in entries:
            assert _apply(ways[0].store, requests, want, False) == _apply(ways[1].store, requests, want, True)
        states = [(driver.hash().SerializeToString(), _state(driver.store)) for driver in ways]
        assert states[0] == states[1]
        for driver in ways:
            driver.close()


def _apply(store: Store, requests: list[bytes | None], want: bool, parse: bool) -> object:
    kinds = bytes(commands.PUT if one is None else commands.TXN for one in requests)
    batch = Batch(1, 1, kinds, [one or b"\x0a\x01a\x12\x011" for one in requests])
    # Requests that are already parsed take the general path.
    decoded = [Txn(txn) if one and (txn := parsed(one)) is not None else None for one in requests] if parse else None
    done = store.apply(store.applied_index + 1, TERM, batch, decoded, want)
    return done.revision, [one if isinstance(one, bytes) else str(one) for one in done.results or ()], done.events


def _state(store: Store) -> object:
    mvcc = store.mvcc
    chunks = [(chunk.records, chunk.record_bytes, chunk.revision) for chunk in store.backend.queue.chunks]
    entries = {
        key: (one.rid, one.create, one.version, one.history, one.record) for key, one in mvcc.index.entries.items()
    }
    return store.metrics(), chunks, entries, [one.key for one in mvcc.index.versioned], mvcc.leases.lease_of


def test_fast_path_requires_the_same_permissions_as_the_general_path(make_driver: Callable[..., Driver]) -> None:
    fast, general = make_driver("fast"), make_driver("general")
    for driver in (fast, general):
        driver.apply(add_user("root"), grant_role("root", "root"), add_user("ann"), add_role("app"))
        driver.apply(grant("app", b"r", kind=READ), grant("app", b"w", kind=WRITE), grant("app", b"a", b"b"))
        for lease, key in ((1, b"a1"), (2, b"foreign")):
            driver.grant(lease)
            driver.put(key, lease=lease)
        driver.apply(grant_role("ann", "app"), rpc_pb2.AuthEnableRequest())
    keys, callers = (
        (b"a", b"r", b"w", b"x"),
        (AsUser("ann"), AsUser("ann", 1), AsUser("unknown"), AsUser(""), AsUser("root")),
    )
    for caller, compared, put, read, lease in product(callers, keys, keys, (b"", *keys), (0, 1, 2)):
        request = make_compare_and_put(compared, 0, b"value", lease=lease, put=put, read=read)
        batch = batch_of(caller, request)
        cas = match_compare_and_put(batch.payloads[1])
        assert cas is not None
        permitted = is_permitted(cas, Caller(*caller), fast.store.mvcc)
        expected = general.store.apply(general.index + 1, TERM, batch, [None, Txn(request)]).results
        assert fast.store.apply(fast.index + 1, TERM, batch).results == expected
        assert expected is not None and permitted == isinstance(expected[1], bytes)
    assert _state(fast.store) == _state(general.store)


def test_missing_lease_is_an_error_only_if_the_comparison_succeeds(driver: Driver) -> None:
    refused = driver.txn(make_compare_and_put(b"a", 0, lease=5))
    assert isinstance(refused, EtcdError) and str(refused) == str(LEASE_NOT_FOUND)
    assert not driver.txn(make_compare_and_put(b"a", 3, lease=5)).succeeded
    driver.grant(5)
    assert driver.txn(make_compare_and_put(b"a", 0, lease=5)).succeeded
    assert driver.range(b"a").kvs[0].lease == 5


def test_value_read_by_the_failure_branch_is_loaded_from_disk_before_apply(make_driver: Callable[..., Driver]) -> None:
    driver = make_driver(value_cache_bytes=0)
    for key in (b"a", b"b"):
        driver.put(key, b"1")
    driver.commit()
    batch = batch_of(make_compare_and_put(b"a", 2, read=b"a"), make_compare_and_put(b"b", 2, read=b"b"))
    assert driver.store.needs_of(batch, False) is None, "no client waits for the response"
    have: dict[bytes, bytes] = {}
    needs = driver.store.needs_of(batch, True)
    assert needs is not None
    have.update(driver.store.read_records(driver.store.cold_records(needs, have)))
    assert len(have) == 1
    done = driver.store.apply(driver.index + 1, TERM, batch, needs.decoded, True, have)
    answers = [rpc_pb2.TxnResponse.FromString(one) for one in done.results or () if isinstance(one, bytes)]
    assert [answer.succeeded for answer in answers] == [True, False]
    assert answers[1].responses[0].response_range.kvs[0].value == b"1"
    assert driver.store.cache_misses_total == 0


def test_request_size_and_operation_limits_apply_to_the_fast_path() -> None:
    request = make_compare_and_put(b"a", 0, read=b"a").SerializeToString()
    assert admit_txns([1, 2], [request] * 2, len(request), 1).writes.call_ids == [1, 2]
    assert admit_txns([1], [request], len(request) - 1, 1).writes.errors == [(1, REQUEST_TOO_LARGE)]
    assert admit_txns([1], [request], len(request), 0).writes.errors == [(1, TOO_MANY_OPERATIONS)]
    mixed = admit_txns([1, 2, 3], [request, b"\x0a\x00", request], 1000, 128)
    assert mixed.writes.call_ids == [1, 3]


plain_or_not = st.one_of(
    st.builds(make_compare_and_put, st.sampled_from(KEYS), st.integers(0, 300), read=st.sampled_from([b"", b"a"])),
    st.builds(rpc_pb2.PutRequest, key=st.just(b"a"), value=st.binary(max_size=3), ignore_lease=st.booleans()),
    st.just(rpc_pb2.DeleteRangeRequest(key=b"a")),
)


@pytest.mark.slow
@settings(max_examples=500, derandomize=True, deadline=None)
@given(st.lists(st.tuples(plain_or_not, st.sampled_from([0, 0, 0, 1, 3])), min_size=1, max_size=4))
def test_raft_entry_uses_the_fast_path_only_if_every_request_is_a_plain_put_or_a_compare_and_put(requests) -> None:
    """Includes truncated requests that are followed by the bytes of the next request."""
    kinds = [KINDS[type(one)][0] for one, _ in requests]
    payloads = [one.SerializeToString()[: -cut or None] for one, cut in requests]
    expected = all(
        not one.endswith((b"\x20\x01", b"\x28\x01", b"\x30\x01"))
        if kind == commands.PUT
        else kind == commands.TXN and match_compare_and_put(one) is not None
        for kind, one in zip(kinds, payloads, strict=True)
    )
    data = commands.encode_batch(1, 1, kinds, payloads)
    assert is_plain(data) == expected
    assert not any(is_plain(data[:size]) for size in range(22))
