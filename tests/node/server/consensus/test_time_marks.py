"""Timestamp entries in the log: their schedule and their monotonicity."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import pytest
from raftkv_node.raft.errors import NotLeaderError
from raftkv_node.server.consensus.timestamps import Timestamps
from raftkv_node.store import commands


class _Raft:
    """A fake leader that records the proposed timestamps."""

    def __init__(self) -> None:
        self.term, self.last_index = 3, 10
        self.proposed: list[tuple[int, int]] = []
        self.leads = True

    def propose(self, data: bytes) -> Any:
        if not self.leads:
            raise NotLeaderError(0)
        batch = commands.decode_batch(data)
        assert batch.kinds == bytes((commands.TIME,))
        self.last_index += 1
        self.proposed.append((self.last_index, int.from_bytes(batch.payloads[0], "big")))
        return SimpleNamespace(index=self.last_index)


@pytest.fixture
def clock() -> SimpleNamespace:
    return SimpleNamespace(milliseconds=5000)


def test_a_wall_clock_timestamp_entry_is_proposed_only_after_new_entries_and_at_most_once_a_second(
    clock: SimpleNamespace,
) -> None:
    raft, store = _Raft(), SimpleNamespace(applied_term=2, newest_time=0)
    marks = Timestamps(raft, store, lambda: clock.milliseconds)  # type: ignore[arg-type]
    marks.tick(1.0)
    assert raft.proposed == []  # The previous leader's timestamps may not be applied yet.
    store.applied_term = 3
    marks.tick(1.1)
    clock.milliseconds = 6000
    marks.tick(5.0)
    assert raft.proposed == [(11, 5000)]  # No entry was appended since.
    raft.last_index += 1
    marks.tick(5.1)
    raft.last_index += 1
    clock.milliseconds = 6500
    marks.tick(6.0)
    marks.tick(6.2)
    assert raft.proposed == [(11, 5000), (13, 6000), (15, 6500)]


def test_wall_clock_timestamps_in_the_raft_log_strictly_increase(clock: SimpleNamespace) -> None:
    raft, store = _Raft(), SimpleNamespace(applied_term=3, newest_time=5000)
    marks = Timestamps(raft, store, lambda: clock.milliseconds)  # type: ignore[arg-type]
    marks.tick(1.0)
    assert raft.proposed == []
    clock.milliseconds = 5001
    marks.tick(2.0)
    raft.last_index += 1
    marks.tick(4.0)
    assert raft.proposed == [(11, 5001)]


def test_proposing_a_timestamp_after_losing_leadership_raises_no_error(clock: SimpleNamespace) -> None:
    raft, store = _Raft(), SimpleNamespace(applied_term=3, newest_time=0)
    raft.leads = False
    Timestamps(raft, store, lambda: clock.milliseconds).tick(1.0)  # type: ignore[arg-type]
