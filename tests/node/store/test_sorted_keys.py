"""Bulk removal and insertion of consecutive keys in a `SortedKeys`."""

from __future__ import annotations

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from raftkv_node.store.errors import IndexBroken
from raftkv_node.store.sorted_keys import SortedKeys


@pytest.mark.slow
@settings(deadline=None)
@given(st.sets(st.integers(0, 9000)), st.lists(st.tuples(st.integers(0, 9000), st.integers(0, 5000)), max_size=5))
def test_consecutive_keys_can_be_removed_and_reinserted_in_bulk(some: set[int], runs: list[tuple[int, int]]) -> None:
    order = SortedKeys()
    keys = {b"%04d" % number for number in range(3000, 7500)} | {b"%04d" % number for number in some}
    order.build(keys)
    for begin, length in runs:
        start, end = b"%04d" % begin, b"%04d" % min(begin + length, 9999)
        run = order.slice(start, end)
        if run:
            order.remove_run(run)
            assert order.slice(b"", None) == sorted(keys - set(run))
            assert order.count(start, end) == 0
            if length % 2:
                order.add_run(run)
            else:
                keys -= set(run)
        assert order.slice(b"", None) == sorted(keys)
        assert order.count(b"", None) == len(keys)


def test_bulk_removal_rejects_non_consecutive_keys() -> None:
    order = SortedKeys()
    order.build([b"a", b"b", b"c"])
    with pytest.raises(KeyError):
        order.remove_run([b"a", b"c"])


def test_reading_the_last_n_keys_of_a_range_matches_the_end_of_a_full_scan() -> None:
    keys = SortedKeys()
    assert keys.tail(b"", None, 1) == []
    keys.build(b"%04d" % number for number in range(3000))
    keys.add(b"1023x")
    for start, end in (b"", None), (b"1000", b"1025"), (b"0500", b"2048"), (b"2", b"1"), (b"4", None), (b"", b"0"):
        for limit in 1, 2, 1024, 5000:
            assert keys.tail(start, end, limit) == keys.slice(start, end)[-limit:]


def test_taking_the_length_during_an_insertion_leaves_no_outdated_counts() -> None:
    """The length is taken at each step of `add_run`, as another thread could do."""
    order = SortedKeys()
    order.build(b"%04d" % number for number in range(0, 8000, 2))

    class Interrupted(list):
        def __getitem__(self, position):
            len(order)
            return super().__getitem__(position)

    order.add_run(Interrupted([b"0001", b"4001", b"7999"]))
    assert (len(order), order.count(b"", None), order.count(b"0", b"7")) == (4003, 4003, 3502)


def test_no_read_succeeds_after_a_read_has_failed_while_it_merged_new_keys(monkeypatch: pytest.MonkeyPatch) -> None:
    order = SortedKeys()
    order.add(b"new")
    monkeypatch.setattr(SortedKeys, "add_run", lambda *_: 1 / 0)
    for _ in range(2):
        with pytest.raises(IndexBroken):
            order.slice(b"", None)
        monkeypatch.undo()
