"""The search for conflicting writes in nested transactions: its verdicts and its cost."""

from __future__ import annotations

import itertools
import random
import sys
from collections.abc import Iterable, Iterator

import pytest
from raftkv_node.pb.rpc_pb2 import DeleteRangeRequest, PutRequest, RequestOp, TxnRequest
from raftkv_node.store.errors import DUPLICATE_KEY, EMPTY_KEY
from raftkv_node.store.validate import check_txn


def put(key: bytes) -> RequestOp:
    return RequestOp(request_put=PutRequest(key=key))


def delete(key: bytes, range_end: bytes = b"") -> RequestOp:
    return RequestOp(request_delete_range=DeleteRangeRequest(key=key, range_end=range_end))


def txn(success: Iterable[RequestOp], failure: Iterable[RequestOp] = ()) -> RequestOp:
    return RequestOp(request_txn=TxnRequest(success=success, failure=failure))


def covers(request: DeleteRangeRequest, key: bytes) -> bool:
    if not request.range_end:
        return key == request.key
    return request.key <= key and (request.range_end == b"\0" or key < request.range_end)


def writes_of(ops: Iterable[RequestOp]) -> tuple[set[bytes], list[DeleteRangeRequest]]:
    """Applies the rules to a branch without regard to cost. Raises `ValueError` for a conflict."""
    puts: set[bytes] = set()
    deletes = [op.request_delete_range for op in ops if op.HasField("request_delete_range")]

    def add(keys: set[bytes]) -> None:
        if keys & puts or any(covers(request, key) for request in deletes for key in keys):
            raise ValueError
        puts.update(keys)

    for op in ops:
        if op.HasField("request_txn"):
            then, otherwise = writes_of(op.request_txn.success), writes_of(op.request_txn.failure)
            add(then[0] | otherwise[0])
            deletes += then[1] + otherwise[1]
    for op in ops:
        if op.HasField("request_put"):
            add({op.request_put.key})
    return puts, deletes


def random_branch(rng: random.Random, depth: int) -> list[RequestOp]:
    def key() -> bytes:
        return rng.choice([b"a", b"a\0", b"b", b"c", b"d", b"e", b"f", b"g", b"h"])

    def operation() -> RequestOp:
        if depth and rng.random() < 0.5:
            return txn(random_branch(rng, depth - 1), random_branch(rng, depth - 1))
        return put(key()) if rng.random() < 0.7 else delete(key(), rng.choice([b"", b"", b"\0", key(), key()]))

    return [operation() for _ in range(rng.randrange(4))]


@pytest.mark.slow
def test_txn_conflict_detection_matches_a_naive_search() -> None:
    rng, verdicts = random.Random(36), []
    for _ in range(1500):
        request = txn(random_branch(rng, 3), random_branch(rng, 1)).request_txn
        try:
            writes_of(request.success)
            writes_of(request.failure)
            verdicts.append(None)
        except ValueError:
            verdicts.append(DUPLICATE_KEY)
        assert check_txn(request) == verdicts[-1], request
    assert 500 < verdicts.count(None) < 1000


def test_txn_validation_reports_an_empty_key_in_preference_to_an_earlier_duplicate_key() -> None:
    assert check_txn(TxnRequest(success=[put(b"a"), put(b"a")], failure=[txn([put(b"")])])) == EMPTY_KEY


def calls_to_check(request: TxnRequest) -> int:
    """Returns the number of function calls that the check of a valid request takes."""
    calls = itertools.count()
    previous = sys.getprofile()
    sys.setprofile(lambda _frame, event, _argument: event in ("call", "c_call") and next(calls))
    try:
        assert check_txn(request) is None
    finally:
        sys.setprofile(previous)
    return next(calls)


@pytest.mark.interpreted("counts the calls of the interpreter")
@pytest.mark.parametrize("contested", [False, True])
def test_the_deletions_of_a_nested_transaction_are_not_examined_again_for_each_later_put(contested: bool) -> None:
    keys: Iterator[bytes] = (b"%05d" % number for number in itertools.count())
    inner = txn(txn(delete(next(keys)) for _ in range(40)) for _ in range(40))
    if contested:
        inner = txn([inner], [put(b"00000")])
    once = outer = txn([inner, put(next(keys))])
    for _ in range(4):
        outer = txn([outer, *(txn([put(next(keys))]) for _ in range(7))])
    assert calls_to_check(outer.request_txn) < 1.5 * calls_to_check(once.request_txn)
