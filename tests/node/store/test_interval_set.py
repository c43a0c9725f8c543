"""Unions of key intervals, compared with a check of each interval."""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st
from raftkv_node.store.interval_set import Interval, IntervalSet

KEYS = [bytes((first, second)) for first in range(4) for second in range(4)]
keys = st.sampled_from(KEYS)
intervals = st.tuples(keys, st.one_of(keys, st.none()))


def within(key: bytes, interval: Interval) -> bool:
    start, end = interval
    return start <= key and (end is None or key < end)


@given(st.lists(intervals, max_size=6), keys)
def test_an_interval_set_contains_exactly_the_keys_of_its_intervals(union: list[Interval], key: bytes) -> None:
    assert (key in IntervalSet(union)) == any(within(key, one) for one in union)
