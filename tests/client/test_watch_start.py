"""A frozen member does not keep a watch from starting on another member."""

from types import SimpleNamespace
from unittest.mock import Mock

import pytest
from raftkv_client import Unavailable
from raftkv_client.members import Members
from raftkv_client.protocol import message
from raftkv_client.steps import NOT_CONNECTED, Failure
from raftkv_client.watching import ResumableWatch

PING_TIMEOUT = "Stream removed (ping timeout)"


@pytest.fixture
def opening(monkeypatch):
    """The flow that opens a watch, after it has waited for the first member for longer than the client's timeout."""
    clock = SimpleNamespace(now=1.0, monotonic=lambda: clock.now)
    monkeypatch.setattr("raftkv_client.watching.time", clock)
    flow = ResumableWatch(Members(3, 10, None, None, None), b"k").open()
    assert next(flow).member == 0
    flow.send(Mock())
    clock.now += 13
    return flow


def test_a_watch_starts_on_the_next_member_if_the_first_is_frozen(opening):
    opening.throw(Failure("UNAVAILABLE", PING_TIMEOUT))
    assert next(opening).member == 1
    opening.send(Mock())
    with pytest.raises(StopIteration):
        opening.send(message("WatchResponse")(created=True).SerializeToString())


def test_a_watch_raises_if_the_next_member_fails_too(opening):
    opening.throw(Failure("UNAVAILABLE", PING_TIMEOUT))
    next(opening)
    opening.send(Mock())
    with pytest.raises(Unavailable, match="ping timeout"):
        opening.throw(Failure("UNAVAILABLE", PING_TIMEOUT))


def test_a_watch_that_could_not_connect_raises_at_the_timeout(opening):
    with pytest.raises(Unavailable, match=NOT_CONNECTED):
        opening.throw(Failure("UNAVAILABLE", NOT_CONNECTED))
