"""Errors during the offline replay of a member's log."""

from unittest.mock import Mock

import pytest
from raftkv_node.adr.errors import Refusal, Refused
from raftkv_node.server.consensus import log_replay
from raftkv_node.store.errors import StoreError


def test_a_missing_log_entry_is_reported_as_corruption() -> None:
    with pytest.raises(Refused, match="entry 5 is missing") as caught:
        log_replay.replay_log(Mock(applied_index=4), Mock(read_entries=Mock(side_effect=[[]])), 5)
    assert caught.value.kind == Refusal.CORRUPT


def test_replay_stops_waiting_for_a_full_commit_queue_when_the_backend_fails(monkeypatch: pytest.MonkeyPatch) -> None:
    def fail_backend(_seconds: float) -> None:
        assert store.failed is None, "the replay waits for a failed backend"
        store.failed = StoreError("injected")

    store = Mock(applied_index=4, backpressure=True, failed=None)
    monkeypatch.setattr(log_replay, "sleep", fail_backend)
    with pytest.raises(StoreError, match="injected"):
        log_replay.replay_log(store, Mock(read_entries=lambda *_: [Mock()]), 5)
