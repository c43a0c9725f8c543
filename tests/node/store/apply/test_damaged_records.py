"""A stored record that cannot be parsed stops the store, and never becomes the result of a request."""

from __future__ import annotations

import pytest
from raftkv_node.pb.rpc_pb2 import Compare, PutRequest, RangeRequest, RequestOp, TxnRequest
from raftkv_node.store import StoreCorrupt
from raftkv_node.store.encoding import record_id

WRITE = RequestOp(request_put=PutRequest(key=b"other"))
REQUESTS = {
    "comparison": TxnRequest(compare=[Compare(key=b"k", target=Compare.VALUE)], failure=[WRITE]),
    "range comparison": TxnRequest(compare=[Compare(key=b"k", range_end=b"l", target=Compare.VALUE)], failure=[WRITE]),
    "ignore_value": PutRequest(key=b"k", ignore_value=True),
    "filter": TxnRequest(success=[WRITE, RequestOp(request_range=RangeRequest(key=b"k", min_mod_revision=1))]),
    "sort": TxnRequest(success=[WRITE, RequestOp(request_range=RangeRequest(key=b"k", sort_target="VALUE"))]),
}


@pytest.fixture
def damaged(make_driver):
    driver = make_driver(value_cache_bytes=0)
    driver.put(b"k", b"value")
    driver.commit()
    backend = driver.store.backend
    with backend.env.begin(write=True, db=backend.revisions) as txn:
        txn.put(record_id(2), txn.get(record_id(2)).replace(b"\x05value", b"\x07value"))
    return driver


@pytest.mark.parametrize("name", REQUESTS)
def test_a_request_that_parses_a_damaged_record_stops_the_store(damaged, name):
    index = damaged.index
    with pytest.raises(StoreCorrupt, match=r"revision 2 .* fails its checksum"):
        damaged.apply(REQUESTS[name])
    assert isinstance(damaged.store.failed, StoreCorrupt)
    assert damaged.index == index


def test_a_store_with_a_damaged_record_does_not_open(damaged):
    with pytest.raises(StoreCorrupt):
        damaged.reopen()
