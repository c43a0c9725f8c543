"""Compacted records are deleted from disk in ID order, each exactly once."""

from __future__ import annotations

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from raftkv_node.store.encoding import MAX_SUB_REVISION, record_id
from raftkv_node.store.mvcc.purge import Purge

revisions = st.integers(1, 1000) | st.integers(1, (1 << 63) - 1)
subs = st.sampled_from([0, 0, 0, 1, 1 << 7, 1 << 15, 1 << 23, MAX_SUB_REVISION])


@pytest.mark.slow
@settings(max_examples=300, derandomize=True, deadline=None)
@given(st.lists(st.builds(record_id, revisions, subs, st.booleans()), unique=True), st.integers(1, 5))
def test_compacted_records_are_dequeued_for_deletion_in_revision_order(ids, many) -> None:
    purge = Purge()
    for at in range(0, len(ids), many):
        purge.add(b"".join(ids[at : at + many]))
    taken: list[bytes] = []
    while purge.waiting:
        assert purge.waiting == len(ids) - len(taken)
        taken += purge.take(many)
    assert taken == sorted(ids)


def test_compacted_records_of_a_large_revision_are_dequeued_for_deletion_in_small_batches() -> None:
    ids = [record_id(main, sub, True) for main in (7, 8) for sub in range(10_000)] + [record_id(9), record_id(300)]
    purge = Purge()
    purge.add(b"".join(reversed(ids)))
    taken: list[bytes] = []
    while purge.waiting:
        step = purge.take(500)
        assert len(step) < 1000
        taken += step
    assert taken == ids
