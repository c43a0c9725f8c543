"""The index of watched ranges finds the right intervals, at a cost that grows logarithmically."""

from __future__ import annotations

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from raftkv_node.store.watch.interval_map import IntervalMap

KEYS = st.text("abc", max_size=2).map(str.encode)
SHAPES = {
    "prefixes": lambda n: (b"%06d/" % n, b"%06d0" % n),
    "nested": lambda n: (b"%06d" % n, b"%06d" % (999_999 - n)),
    "same start": lambda n: (b"0", b"%06d" % n),
}


@pytest.mark.slow
@settings(deadline=None)
@given(st.lists(st.tuples(st.booleans(), KEYS, st.none() | KEYS, KEYS), min_size=20))
def test_key_lookups_match_a_linear_search_after_each_interval_insertion_or_removal(steps):
    intervals, expected = IntervalMap(), {}
    for value, (removes, start, end, key) in enumerate(steps):
        if removes and value % 2 and expected:
            bounds = list(expected)[value % len(expected)]
            intervals.remove(*bounds)
            del expected[bounds]
        else:
            intervals.set(start, end, value)
            expected[start, end] = value
        matches = [found for (low, high), found in expected.items() if low <= key and (high is None or key < high)]
        assert sorted(intervals.containing(key)) == sorted(matches)
        assert len(intervals) == len(expected)


@pytest.mark.parametrize("shape", SHAPES)
def test_the_cost_of_inserting_or_removing_an_interval_grows_sublinearly_with_the_interval_count(shape):
    class CountedKey(bytes):
        comparisons = 0

        def __lt__(self, other):
            CountedKey.comparisons += 1
            return super().__lt__(other)

    def comparisons_beside(count):
        intervals, bounds = IntervalMap(), [tuple(map(CountedKey, SHAPES[shape](n))) for n in range(count)]
        for start, end in bounds:
            intervals.set(start, end, None)
        CountedKey.comparisons = 0
        for start, end in bounds[:: count // 100]:
            intervals.remove(start, end)
            intervals.set(start, end, None)
            assert len(intervals.containing(start if shape == "prefixes" else b"z")) == (shape == "prefixes")
        return CountedKey.comparisons

    assert 0 < comparisons_beside(3000) < 3 * comparisons_beside(300)
