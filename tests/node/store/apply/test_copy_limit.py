"""A COPY_LIMIT command limits the values that the rest of its entry copies with `ignore_value`."""

from __future__ import annotations

from raftkv_node.pb.rpc_pb2 import PutRequest, RequestOp, TxnRequest
from raftkv_node.store import commands
from raftkv_node.store.commands import Batch
from raftkv_node.store.errors import MALFORMED_REQUEST, NO_SPACE, EtcdError

from tests.support.store.driver import TERM, batch_of

COPY = PutRequest(key=b"k", ignore_value=True)
LIMIT = bytes.fromhex("000000000000000a01")


def errors(driver, limit, *requests):
    batch = batch_of(*requests)
    limited = Batch(1, 1, bytes([commands.COPY_LIMIT]) + batch.kinds, [limit, *batch.payloads])
    results = driver.store.apply(driver.index + 1, TERM, limited).results
    return [result if isinstance(result, EtcdError) else None for result in results]


def test_an_ignore_value_put_is_rejected_once_its_log_entry_reuses_too_many_bytes_of_existing_values(driver):
    driver.put(b"k", b"12345")
    txn = TxnRequest(success=[RequestOp(request_put=PutRequest(key=b"a")), RequestOp(request_put=COPY)])
    other_branch = TxnRequest(failure=txn.success)
    assert errors(driver, LIMIT, COPY, COPY, COPY, txn, other_branch) == [None, None, None, NO_SPACE, NO_SPACE, None]
    assert driver.store.revision == 4 and not driver.range(b"a").kvs


def test_ignore_value_puts_are_unlimited_if_their_log_entry_sets_no_valid_byte_limit(driver):
    driver.put(b"k", bytes(11))
    assert errors(driver, LIMIT, COPY) == [None, NO_SPACE]
    assert driver.apply(COPY)[0].header.revision == 3
    assert errors(driver, b"short", COPY) == [MALFORMED_REQUEST, None]


def test_the_byte_limit_for_ignore_value_puts_holds_when_an_entry_is_applied_one_request_at_a_time(driver):
    driver.put(b"k", bytes(11))
    errors(driver, LIMIT)
    driver.store.applied_index -= 1
    assert driver.apply(COPY) == [NO_SPACE]
