"""A mistake in handling one request concerns its caller, not the member: else a client kills one after another."""

from __future__ import annotations

from typing import Any

import pytest
from raftkv_node import _engine
from raftkv_node.api.methods import Method
from raftkv_node.raft import Invariant, InvariantViolation
from raftkv_node.server.runtime.faults import INTERNAL_FAULT
from raftkv_node.store.errors import EtcdError, StoreError

from tests.support.server.stepped_node import SteppedNode

pytestmark = pytest.mark.interpreted("a stand-in for the member")


def break_handlers(stepped: SteppedNode, error: Exception) -> None:
    """Makes the handlers of calls, watches, probes and peers raise `error`."""

    def fail(*_: Any) -> None:
        raise error

    node = stepped.node
    node.frontend.kv.handle = node.calls._serve_each = node.frontend.watches.receive = fail
    node.probes.handle = node.member.peers.handle = fail


def test_calls_that_meet_a_fault_end_with_internal(stepped: SteppedNode) -> None:
    break_handlers(stepped, ValueError("a mistake"))
    stepped.call(Method.PUT, 7)
    assert stepped.errors == {7: INTERNAL_FAULT.message}
    assert "a mistake" in stepped.log.getvalue()


def test_a_stream_that_meets_a_fault_is_closed_and_forgotten(stepped: SteppedNode) -> None:
    break_handlers(stepped, KeyError("a mistake"))
    stepped.event(_engine.EV_STREAM_OPEN, 9, Method.WATCH, None)
    stepped.event(_engine.EV_STREAM_MESSAGE, 9, b"?")
    assert (stepped.errors, stepped.node.frontend.watches.count) == ({9: INTERNAL_FAULT.message}, 0)


def test_an_http_request_that_meets_a_fault_gets_500(stepped: SteppedNode) -> None:
    break_handlers(stepped, IndexError("a mistake"))
    stepped.event(_engine.EV_HTTP, 5, "GET", "/health", b"", None)
    assert stepped.engine.http == [(500, b"internal error\n")]


@pytest.mark.parametrize(
    "error",
    [StoreError("the backend failed"), InvariantViolation(Invariant.COMMIT_MONOTONIC, "back"), EtcdError(2, "stray")],
    ids=["store", "invariant", "stray answer"],
)
def test_what_tells_of_broken_state_ends_the_node(stepped: SteppedNode, error: Exception) -> None:
    break_handlers(stepped, error)
    with pytest.raises(type(error)):
        stepped.call(Method.PUT, 7)


def test_peers_and_administration_are_not_guarded(stepped: SteppedNode) -> None:
    break_handlers(stepped, ValueError("a mistake"))
    with pytest.raises(ValueError, match="a mistake"):
        stepped.event(_engine.EV_PEER_UP, 1, b"")
    with pytest.raises(ValueError, match="a mistake"):
        stepped.call(Method.DESCRIBE, 7)
