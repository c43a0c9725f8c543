"""A whole playground without operator, driven by kubectl."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.playground.e2e.harness import Playground
from tools import binaries


@pytest.fixture(scope="module")
def playground(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Playground]:
    if binaries.KUBECTL.find() is None:
        pytest.skip(binaries.KUBECTL.skip_reason)
    running = Playground(tmp_path_factory.mktemp("playground"))
    try:
        yield running
        running.stop()
    finally:
        if running.process.poll() is None:
            running.process.kill()
            running.process.wait()


@pytest.fixture
def fresh(tmp_path: Path) -> Iterator[Playground]:
    """A dedicated playground for a test that breaks it."""
    if binaries.KUBECTL.find() is None:
        pytest.skip(binaries.KUBECTL.skip_reason)
    running = Playground(tmp_path)
    try:
        yield running
    finally:
        if running.process.poll() is None:
            running.process.kill()
            running.process.wait()
