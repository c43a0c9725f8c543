"""The turns' durations add up to the event loop's busy time, on which a panel and an alert depend."""

from __future__ import annotations

from pathlib import Path
from time import monotonic

import pytest

from tests.support.server.stepped_node import stepped_node

pytestmark = pytest.mark.interpreted("a stand-in for the engine")


def test_a_turn_without_new_input_counts_as_busy_time(tmp_path: Path) -> None:
    """A saturated member applies entries and serves watches in such turns."""
    with stepped_node(tmp_path) as stepped:
        metrics = stepped.node.metrics
        with_input, before, started = metrics.turns, metrics.turn.total, monotonic()
        stepped.node.turn()
        assert metrics.turns == with_input
        assert 0 < metrics.turn.total - before <= monotonic() - started
