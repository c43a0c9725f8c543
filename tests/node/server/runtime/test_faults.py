"""An exception in a request handler fails only that request. Otherwise a client could crash every member."""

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


def test_an_exception_in_a_call_handler_returns_an_internal_error(stepped: SteppedNode) -> None:
    break_handlers(stepped, ValueError("a mistake"))
    stepped.call(Method.PUT, 7)
    assert stepped.errors == {7: INTERNAL_FAULT.message}
    assert "a mistake" in stepped.log.getvalue()


def test_an_exception_in_a_stream_handler_closes_the_stream(stepped: SteppedNode) -> None:
    break_handlers(stepped, KeyError("a mistake"))
    stepped.event(_engine.EV_STREAM_OPEN, 9, Method.WATCH, None)
    stepped.event(_engine.EV_STREAM_MESSAGE, 9, b"?")
    assert (stepped.errors, stepped.node.frontend.watches.count) == ({9: INTERNAL_FAULT.message}, 0)


def test_an_exception_in_an_http_handler_returns_500(stepped: SteppedNode) -> None:
    break_handlers(stepped, IndexError("a mistake"))
    stepped.event(_engine.EV_HTTP, 5, "GET", "/health", b"", None)
    assert stepped.engine.http == [(500, b"internal error\n")]


@pytest.mark.parametrize(
    "error",
    [StoreError("the backend failed"), InvariantViolation(Invariant.COMMIT_MONOTONIC, "back"), EtcdError(2, "stray")],
    ids=["store", "invariant", "stray answer"],
)
def test_errors_in_a_call_handler_are_fatal_if_they_indicate_broken_member_state(
    stepped: SteppedNode, error: Exception
) -> None:
    break_handlers(stepped, error)
    with pytest.raises(type(error)):
        stepped.call(Method.PUT, 7)


def test_exceptions_in_peer_and_admin_handlers_are_fatal(stepped: SteppedNode) -> None:
    break_handlers(stepped, ValueError("a mistake"))
    with pytest.raises(ValueError, match="a mistake"):
        stepped.event(_engine.EV_PEER_UP, 1, b"")
    with pytest.raises(ValueError, match="a mistake"):
        stepped.call(Method.DESCRIBE, 7)
