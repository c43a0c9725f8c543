"""A whole playground without operator, driven by kubectl."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.playground.e2e.harness import Playground


@pytest.fixture(scope="package")
def playground(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Playground]:
    """A shared playground. Each test deletes its objects from the namespace `default`."""
    running = Playground(tmp_path_factory.mktemp("playground"))
    try:
        yield running
        running.stop()
    finally:
        running.kill()


@pytest.fixture
def fresh(tmp_path: Path) -> Iterator[Playground]:
    """A dedicated playground for a test that breaks it."""
    running = Playground(tmp_path)
    try:
        yield running
    finally:
        running.kill()
