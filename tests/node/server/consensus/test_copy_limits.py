"""The values that `ignore_value` copies count toward the database quota, the memory limit and the size of an entry."""

from __future__ import annotations

import io
from contextlib import closing

import pytest
from raftkv_node.api.checked_txn import checked
from raftkv_node.api.kv import admit_puts
from raftkv_node.api.methods import Method
from raftkv_node.pb.rpc_pb2 import PutRequest, RequestOp, TxnRequest
from raftkv_node.server.fairness.batch import Calls
from raftkv_node.store import commands
from raftkv_node.store.errors import NO_SPACE, TOO_MANY_REQUESTS

from tests.support.adr.faults import FaultyDisk
from tests.support.adr.harness import until
from tests.support.server.single_member import SingleMember

VALUE_BYTES = 200_000
KEYS = [b"k%02d" % number for number in range(22)]
COPY = PutRequest(key=KEYS[0], ignore_value=True).SerializeToString()
OK = ""


@pytest.fixture
def lone(tmp_path):
    """A member on which one entry may copy 4 MiB."""
    with closing(SingleMember(tmp_path, FaultyDisk(), io.StringIO(), "--memory-limit", "160Mi")) as lone:
        until(lambda: lone.turn() or lone.member.feature_level >= 3)
        yield lone


def send(lone, method, payloads, user=""):
    ids = list(range(lone.calls + 1, lone.calls + 1 + len(payloads)))
    lone.calls += len(ids)
    lone.keys.handle(Calls(method, list(ids), payloads, lone.now, user=user))
    return ids


def results(lone, ids):
    engine = lone.engine
    until(lambda: lone.turn(0.0) or all(call in engine.answers or call in engine.errors for call in ids))
    return [engine.errors.get(call, OK) for call in ids]


def write(lone, keys):
    for key in keys:
        assert results(lone, send(lone, Method.PUT, [put_of(key)])) == [OK]


def put_of(key):
    return PutRequest(key=key, value=bytes(VALUE_BYTES)).SerializeToString()


def copy_of(keys):
    puts = [RequestOp(request_put=PutRequest(key=key, ignore_value=True)) for key in keys]
    return TxnRequest(success=[RequestOp(request_txn=TxnRequest(success=puts, failure=puts))]).SerializeToString()


def leave_room(lone, values):
    backend = lone.member.store.backend
    backend.quota_bytes = backend.used_bytes + int(values * VALUE_BYTES)


def logged_kinds(lone, after):
    log = lone.member.log
    return [commands.decode_batch(e.payload).kinds for e in log.read_entries(after + 1, log.last_index + 1, 1 << 30)]


@pytest.mark.parametrize(
    ("method", "payload"),
    [
        pytest.param(Method.PUT, COPY, id="put"),
        pytest.param(Method.TXN, copy_of(KEYS[:1]), id="txn"),
        pytest.param(Method.TXN, checked(copy_of(KEYS[:1]), 128), id="txn validated by a worker"),
    ],
)
def test_a_burst_of_ignore_value_puts_stops_at_the_quota(lone, method, payload):
    write(lone, KEYS[:1])
    leave_room(lone, 5.5)
    before = lone.member.log.last_index
    assert results(lone, send(lone, method, [payload] * 80)) == [OK] * 5 + [NO_SPACE.message] * 75
    assert commands.COPY_LIMIT in b"".join(logged_kinds(lone, before))


def test_a_burst_of_transactions_with_ignore_value_puts_is_split_across_log_entries(lone):
    write(lone, KEYS[:3])
    before = lone.member.log.last_index
    assert results(lone, send(lone, Method.TXN, [copy_of(KEYS[:3])] * 10)) == [OK] * 10
    assert max(kinds.count(commands.TXN) for kinds in logged_kinds(lone, before)) == 1


@pytest.mark.slow
def test_a_transaction_is_rejected_if_the_values_kept_by_its_ignore_value_puts_exceed_the_memory_limit(lone):
    write(lone, KEYS)
    large, small = results(lone, send(lone, Method.TXN, [copy_of(KEYS), copy_of(KEYS[:1])]))
    assert "memory limit" in large and small == OK


@pytest.mark.parametrize(("room", "applied", "error"), [(5.5, 5, NO_SPACE), (1000, 20, TOO_MANY_REQUESTS)])
def test_size_limits_on_ignore_value_puts_are_enforced_on_apply_if_the_value_grew_after_the_proposal(
    lone, room, applied, error
):
    leave_room(lone, room)
    puts = admit_puts(list(range(1, 32)), [put_of(KEYS[0]), *[COPY] * 30], 1 << 20)
    lone.member.writes.expect_copies(lone.now)
    lone.member.writes.accept(commands.PUT, puts.call_ids, puts.payloads, lone.now)  # Fair sharing would split them.
    _, *found = results(lone, puts.call_ids)
    assert found == [OK] * applied + [error.message] * (30 - applied)
    assert lone.member.store.revision == 2 + applied


@pytest.mark.slow
def test_a_caller_without_permission_learns_nothing_about_the_size_of_values(lone):
    write(lone, KEYS)
    lone.member.store.accounts.enabled = True
    large, missing = results(lone, send(lone, Method.TXN, [copy_of(KEYS), copy_of([b"missing"])], "nobody"))
    assert large == missing != OK


@pytest.mark.slow
@pytest.mark.parametrize("prepare", [bytes, lambda payload: checked(payload, 128)], ids=["inline", "worker"])
def test_only_ignore_value_puts_in_the_larger_transaction_branch_count_toward_the_memory_limit(lone, prepare):
    write(lone, KEYS)
    puts = [RequestOp(request_put=PutRequest(key=key, ignore_value=True)) for key in KEYS]
    either = TxnRequest(success=puts[:11], failure=puts[11:])
    nested = TxnRequest(success=[RequestOp(request_txn=either)])
    both = TxnRequest(success=puts[:1], failure=[*puts[:11], RequestOp(request_txn=TxnRequest(failure=puts[11:]))])
    payloads = [prepare(request.SerializeToString()) for request in (either, nested, both)]
    *accepted, rejected = results(lone, send(lone, Method.TXN, payloads))
    assert accepted == [OK, OK] and "memory limit" in rejected
