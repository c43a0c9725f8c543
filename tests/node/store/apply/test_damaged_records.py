"""A damaged record stops the store only if the effect of an entry depends on it (D19)."""

from __future__ import annotations

import pytest
from raftkv_node.pb.rpc_pb2 import Compare, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest
from raftkv_node.store.apply.value_dependencies import requires_damaged_value
from raftkv_node.store.encoding import record_id
from raftkv_node.store.errors import StoreCorrupt

from tests.support.store.driver import TERM, batch_of

WRITE = RequestOp(request_put=PutRequest(key=b"other"))
REQUESTS = {
    "comparison": TxnRequest(compare=[Compare(key=b"k", target=Compare.VALUE)], failure=[WRITE]),
    "range comparison": TxnRequest(compare=[Compare(key=b"k", range_end=b"l", target=Compare.VALUE)], failure=[WRITE]),
    "ignore_value": PutRequest(key=b"k", ignore_value=True),
    "nested": TxnRequest(
        success=[{"request_txn": {"success": [{"request_put": {"key": b"k", "ignore_value": True}}]}}]
    ),
}
READING_REQUESTS = {
    "put": PutRequest(key=b"k", prev_kv=True),
    "delete": DeleteRangeRequest(key=b"k", prev_kv=True),
    "range deletion": DeleteRangeRequest(key=b"a", range_end=b"z", prev_kv=True),
    "failed compare-and-put": TxnRequest(
        compare=[Compare(key=b"k", target=Compare.MOD, mod_revision=1)],
        success=[{"request_put": {"key": b"k", "value": b"v"}}],
        failure=[{"request_range": {"key": b"k"}}],
    ),
    "filter": TxnRequest(success=[WRITE, RequestOp(request_range=RangeRequest(key=b"k", min_mod_revision=1))]),
    "sort": TxnRequest(success=[WRITE, RequestOp(request_range=RangeRequest(key=b"k", sort_target="VALUE"))]),
}


@pytest.fixture
def damaged(make_driver):
    driver = make_driver(value_cache_bytes=0)
    driver.put(b"k", b"value")
    driver.commit()
    backend = driver.store.backend
    with backend.env.begin(write=True, db=backend.database.revisions) as txn:
        txn.put(record_id(2), txn.get(record_id(2)).replace(b"\x05value", b"\x07value"))
    return driver


@pytest.mark.parametrize("name", REQUESTS)
def test_applying_a_request_that_depends_on_a_damaged_value_is_a_fatal_store_error(damaged, name):
    index = damaged.index
    with pytest.raises(StoreCorrupt, match=r"revision 2 .* fails its checksum"):
        damaged.apply(REQUESTS[name])
    assert isinstance(damaged.store.failed, StoreCorrupt)
    assert damaged.index == index
    assert damaged.store.txns_total == isinstance(REQUESTS[name], TxnRequest)
    assert requires_damaged_value(damaged.store.mvcc, REQUESTS[name])


@pytest.mark.parametrize("name", READING_REQUESTS)
def test_a_response_that_needs_a_damaged_record_fails_after_the_entry_is_applied(damaged, name):
    store = damaged.store
    (result,) = store.apply(damaged.index + 1, TERM, batch_of(READING_REQUESTS[name])).results
    assert (store.failed, store.revision) == (None, 2 if name.startswith("failed") else 3)
    with pytest.raises(StoreCorrupt):
        store.start_deferred(result).run()
    assert not requires_damaged_value(store.mvcc, READING_REQUESTS[name])


def test_lease_comparison_and_ignore_lease_put_succeed_on_a_damaged_record(damaged):
    put = RequestOp(request_put=PutRequest(key=b"k", value=b"new", ignore_lease=True))
    assert damaged.txn(TxnRequest(compare=[Compare(key=b"k", target=Compare.LEASE)], success=[put])).succeeded


@pytest.mark.parametrize("write", [PutRequest(key=b"k", value=b"new"), DeleteRangeRequest(key=b"k")])
def test_a_write_is_applied_but_its_watch_event_is_withheld_if_prev_kv_is_damaged(damaged, write):
    damaged.store.watching(True, True)
    applied = damaged.store.apply(damaged.index + 1, TERM, batch_of(write))
    assert (applied.revision, applied.events, applied.skipped.revision) == (3, [], 3)


def test_a_store_with_a_damaged_record_does_not_open(damaged):
    with pytest.raises(StoreCorrupt):
        damaged.reopen()
