"""The revision after a restore grows with the time and with the data, and keeps to 14 digits."""

import pytest
from hypothesis import given
from hypothesis import strategies as st
from raftkv_node.util.revisions import MIN_GAP, UnusableClock, min_revision_after, revision_from

from tests.support.revisions import CLOCK, NOW

DAY, YEAR = 86_400, 31_557_600
KNOWN = st.integers(1, 2**62) | st.integers(CLOCK - 10**11, CLOCK + 10**11)


def raised(known, unix_seconds):
    return revision_from(min_revision_after(known), unix_seconds)


@pytest.mark.parametrize("known", [1, 51_847, 3 * 10**12, CLOCK - 3 * DAY * 100_000])
def test_data_behind_the_clock_continues_at_100_000_revisions_per_second_since_the_epoch(known):
    assert (raised(known, NOW), raised(known, NOW + 1)) == (CLOCK, CLOCK + 100_000)


@given(KNOWN, st.integers(0, 10**12), st.integers(-DAY, 30 * DAY), st.integers(1, DAY))
def test_the_revision_exceeds_the_data_and_grows_with_the_time(known, more, offset, seconds):
    first = raised(known, NOW + offset)
    assert first >= known + MIN_GAP
    assert raised(known + more, NOW + offset + seconds) >= first + 100 * seconds


@pytest.mark.parametrize("skew", [-300, 300])
def test_a_backup_of_a_restored_cluster_is_restored_twice_by_a_clock_that_is_five_minutes_off(skew):
    backup = raised(1, NOW) + 500
    first = raised(backup, NOW + skew)
    assert raised(backup, NOW + skew + 60) > first + 60 * 10_000 > backup + MIN_GAP


def test_an_older_backup_of_the_same_cluster_starts_above_the_previous_restore():
    assert raised(CLOCK + 5, NOW + 60) > raised(CLOCK + 10**8, NOW) + 60 * 10_000


def test_a_thousand_restores_in_a_row_keep_to_14_digits():
    revision = 1
    for minute in range(1000):
        revision = raised(revision + 1, NOW + 60 * minute)
    assert revision < 3 * CLOCK
    assert raised(1, NOW + 28 * YEAR) < 10**14


@pytest.mark.parametrize(("unix_seconds", "shown"), [(0, "1970-01-01"), (NOW + 29 * YEAR, "2056-01-15")])
def test_a_clock_that_is_unset_or_far_in_the_future_is_refused(unix_seconds, shown):
    with pytest.raises(UnusableClock, match=f"shows {shown}.*set the clock"):
        raised(1, unix_seconds)
