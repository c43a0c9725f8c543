from __future__ import annotations

import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.adr.crash import laboratory
from tests.support.adr.harness import Machine, Member


@pytest.fixture
def folder() -> Iterator[Path]:
    """A directory in memory. These tests sync often, and they simulate the effect of a sync."""
    made = laboratory()
    yield made
    shutil.rmtree(made)


@pytest.fixture
def member(folder: Path) -> Member:
    """A member whose log buffer has durability level `power`."""
    return Member(folder, Machine()).make()


@pytest.fixture(params=["ring", "disk"])
def either(folder: Path, request: pytest.FixtureRequest) -> Member:
    """A member with a log buffer, then a member in disk mode."""
    return Member(folder, Machine(), ring=request.param == "ring").make()
