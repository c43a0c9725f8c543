"""Fixtures that drive an isolated store in the same way as a member does."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.support.store.driver import Driver


@pytest.fixture
def make_driver(tmp_path: Path) -> Iterator[Callable[..., Driver]]:
    """Opens or reopens stores by directory name, and closes them after the test."""
    opened: list[Driver] = []

    def make(name: str = "store", **options: Any) -> Driver:
        driver = Driver(tmp_path / name, **options)
        opened.append(driver)
        return driver

    yield make
    for driver in opened:
        driver.close()


@pytest.fixture
def driver(make_driver: Callable[..., Driver]) -> Driver:
    return make_driver()
