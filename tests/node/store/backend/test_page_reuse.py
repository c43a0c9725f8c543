"""Freed pages are reused, so the file does not keep growing without defragmentation."""

from __future__ import annotations

import pytest

from tests.support.store.driver import Driver

RECORDS, VALUE = 1000, bytes(4000)


@pytest.mark.slow
def test_space_freed_by_compaction_is_reused(driver: Driver) -> None:
    sizes = []
    for number in range(4):
        for key in range(RECORDS):
            driver.put(b"%d/%d" % (number, key), VALUE)
        driver.commit()
        sizes.append(driver.store.db_size_bytes)
        driver.compact(driver.delete(b"\0", b"\0").header.revision)
        driver.sweep()
        for later in range(2):  # Freed pages become reusable two commits later.
            driver.put(b"later", b"%d" % later)
            driver.commit()
        assert driver.store.db_size_in_use_bytes < sizes[0] / 10
    assert sizes[-1] < 1.2 * sizes[0]
