"""Fixtures for the tests of the server."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.server.stepped_node import SteppedNode, stepped_node


@pytest.fixture
def stepped(tmp_path: Path) -> Iterator[SteppedNode]:
    with stepped_node(tmp_path) as node:
        yield node
