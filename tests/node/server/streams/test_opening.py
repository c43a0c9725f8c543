"""A stream reaches its service only if the auth gate admits it."""

from unittest.mock import MagicMock, Mock

import pytest
from raftkv_node import _engine
from raftkv_node.api.errors import NO_LEADER
from raftkv_node.api.methods import Method
from raftkv_node.server.node.events import EventDispatcher
from raftkv_node.store.errors import PERMISSION

from tests.support.server.tenants import headers

SERVICES = {
    Method.RANGE_STREAM: "frontend.range_streams.open",
    Method.LEASE_KEEP_ALIVE: "frontend.keep_alives.open",
    Method.OBSERVE: "services.elections.observe",
    Method.SNAPSHOT: "services.snapshot_save.open",
    Method.WATCH: "frontend.watches.open",
}


@pytest.mark.interpreted("a fake node")
@pytest.mark.parametrize("method", SERVICES)
@pytest.mark.parametrize("outcome", ["admitted", "denied", "cancelled"])
def test_only_an_admitted_stream_is_opened(method, outcome):
    node = MagicMock()
    node.config.memory_limit = 1 << 30
    events = EventDispatcher(node, Mock(), Mock())
    events.availability = Mock()
    events.dispatch((_engine.EV_STREAM_OPEN, 1, method, headers({"hasleader": b"true"})), 0.0)
    if outcome == "cancelled":
        events.dispatch((_engine.EV_CANCELLED, 1), 0.0)
    decide = node.services.auth_gate.open.call_args.args[-1]
    decide(b"token", PERMISSION if outcome == "denied" else None)
    needs_leader = {name: arguments[1] for name, arguments, _ in node.method_calls if name in SERVICES.values()}
    assert needs_leader == ({SERVICES[method]: True} if outcome == "admitted" else {})
    assert node.engine.stream_close.called == (outcome == "denied")


@pytest.mark.interpreted("a fake node")
@pytest.mark.parametrize(
    ("method", "hasleader", "is_available", "read_errors", "reaches_gate"),
    [
        (Method.WATCH, b"true", True, [None], True),
        (Method.WATCH, b"true", True, [NO_LEADER], False),
        (Method.WATCH, b"", True, [], True),
        (Method.WATCH, b"", False, [], False),
        (Method.SNAPSHOT, b"true", True, [], True),
    ],
)
def test_without_a_leader_only_a_watch_that_requires_one_waits(
    method, hasleader, is_available, read_errors, reaches_gate
):
    node = MagicMock()
    node.config.memory_limit, node.member.leader_id = 1 << 30, 0
    events = EventDispatcher(node, Mock(), Mock())
    events.availability = Mock(admit=lambda _: is_available)
    events.dispatch((_engine.EV_STREAM_OPEN, 1, method, headers({"hasleader": hasleader})), 0.0)
    for read, error in zip(node.member.reads.add.call_args_list, read_errors, strict=True):
        read.args[0](error)
    assert node.services.auth_gate.open.called == reaches_gate
