"""The incrementally updated metrics of monitored prefixes match the stored records."""

from __future__ import annotations

import random
from collections.abc import Callable

import pytest
from hypothesis import given
from hypothesis import strategies as st
from raftkv_node.store.backend.prefix_matcher import PrefixMatcher
from raftkv_node.store.backend.prefix_metrics import MonitoredPrefixes, prefix_end
from raftkv_node.store.encoding import record_id, record_key
from raftkv_node.store.reads.prefix_stats import prefix_stats
from raftkv_node.util.key_text import key_text, text_key

from tests.support.store.driver import Driver

PREFIXES = (b"/a/", b"/a/b/", b"/a/b/c", b"/a/\xff", b"/b", b"\xff\xff")
KEYS = [b"/a", b"/a/", b"/a/b/1", b"/a/b/c", b"/a/b/cd/2", b"/a/c", b"/a/\xff\xff9", b"/a0", b"/b" + bytes(300)]
KEYS += [b"\xff", b"\xff\xff", b"\xff\xff\xff1", b"other"]


def _counted(driver: Driver) -> dict[bytes, tuple[int, int]]:
    """Counts live keys and record bytes per prefix with a full scan."""
    mvcc = driver.store.mvcc
    records = mvcc.backend.reader.scan(record_id(0), record_id(1 << 40), 1 << 20)
    found = {}
    for prefix in PREFIXES:
        mine = [(rid, data) for rid, data in records if record_key(data).startswith(prefix)]
        live = sum(key.startswith(prefix) and entry.version > 0 for key, entry in mvcc.index.entries.items())
        found[prefix] = live, sum(len(rid) + len(data) for rid, data in mine)
    return found


def _reported(driver: Driver, listed: MonitoredPrefixes) -> dict[bytes, tuple[int, int]]:
    return {prefix: (one.keys, one.bytes) for prefix, one in prefix_stats(listed, driver.store.mvcc).items()}


def test_prefix_metrics_match_the_stored_records(make_driver: Callable[..., Driver]) -> None:
    listed = MonitoredPrefixes(PREFIXES)
    driver = make_driver(listed=listed)
    chance = random.Random(5)
    written = dict.fromkeys(PREFIXES, 0)
    for step in range(400):
        key = chance.choice(KEYS)
        if chance.random() < 0.25:
            writes = int(driver.delete(key).deleted)
        else:
            driver.put(key, bytes(chance.randrange(300)))
            writes = 1
        for prefix in PREFIXES:
            written[prefix] += writes * key.startswith(prefix)
        if step % 100 == 99:
            driver.compact(driver.store.revision - 20)
            driver.sweep()
        if step % 10 == 9:
            driver.commit()
            assert _reported(driver, listed) == _counted(driver)
    assert {prefix: one.writes for prefix, one in prefix_stats(listed, driver.store.mvcc).items()} == written
    assert all(written.values())
    driver.close()
    again = MonitoredPrefixes(PREFIXES)
    opened = make_driver(listed=again)
    assert _reported(opened, again) == _counted(opened)
    assert not any(one.writes for one in prefix_stats(again, opened.store.mvcc).values())


@pytest.mark.slow
@given(st.lists(st.binary(min_size=1, max_size=4), min_size=1, max_size=8), st.binary(max_size=6))
def test_a_record_counts_only_toward_the_longest_monitored_prefix_that_matches_its_key(
    prefixes: list[bytes], key: bytes
) -> None:
    listed = PrefixMatcher(prefixes)
    numbers, _ = listed.sizes([(b"", bytes((10, len(key))) + key)])
    longest = max((one for one in prefixes if key.startswith(one)), key=len, default=None)
    assert [*listed.all, None][numbers.index(1)] == longest
    assert sum(numbers) == 1


@given(st.binary(max_size=12), st.binary(min_size=1, max_size=3))
def test_prefix_range_contains_exactly_the_keys_with_the_prefix(key: bytes, prefix: bytes) -> None:
    end = prefix_end(prefix)
    assert key.startswith(prefix) == (prefix <= key and (end is None or key < end))


@given(st.binary(max_size=12) | st.text(max_size=8).map(str.encode))
def test_key_escaping_is_printable_and_reversible(key: bytes) -> None:
    text = key_text(key)
    assert text.isprintable()
    assert text_key(text) == key


@pytest.mark.parametrize(
    ("key", "text"),
    [(b"/registry/pods/", "/registry/pods/"), ("/Käse".encode(), "/Käse"), (b"\xff\n\\", r"\xff\x0a\\")],
)
def test_unprintable_bytes_and_backslashes_in_keys_are_escaped(key: bytes, text: str) -> None:
    assert key_text(key) == text
