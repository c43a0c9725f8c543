"""The value cache after an exception in a read that was filling it."""

import pytest
from raftkv_node.pb.kv_pb2 import KeyValue
from raftkv_node.store.mvcc.cache import ValueCache
from raftkv_node.store.mvcc.entry import Entry


def test_a_cache_is_dropped_after_an_interrupted_fill_and_can_be_filled_again() -> None:
    cache, entry = ValueCache(1 << 20), Entry(b"k", 2, 0, 2, 1)
    record = KeyValue(key=b"k", create_revision=2, mod_revision=2, version=1).SerializeToString()
    with pytest.raises(IndexError):
        cache.offer({b"k": entry}, [entry.rid], [record, record])
    cache.evict()
    assert (entry.record, cache.used_bytes, cache.evicted) == (None, 0, True)
    cache.offer({b"k": entry}, [entry.rid], [record])
    cache.evict()
    assert (entry.record, cache.records) == (record, 1)
