"""An exception in a request handler fails only that request. Otherwise a client could crash every member."""

from __future__ import annotations

import errno
import io
import math
import re
from functools import partial
from time import monotonic
from typing import Any
from unittest.mock import Mock

import pytest
from raftkv_node import _engine
from raftkv_node.api.methods import ADMIN, Method
from raftkv_node.pb.rpc_pb2 import LeaseGrantRequest, RangeRequest
from raftkv_node.raft.configuration import Configuration
from raftkv_node.raft.invariants import Invariant, InvariantViolation
from raftkv_node.server.fairness.batch import Calls
from raftkv_node.server.runtime.faults import INTERNAL_FAULT
from raftkv_node.server.runtime.internal_errors import LOG_INTERVAL_SECONDS, InternalErrors
from raftkv_node.server.runtime.log import Logger
from raftkv_node.server.services import kv
from raftkv_node.store.errors import StoreError

from tests.support.polling import wait_until
from tests.support.server.stepped_node import SteppedNode
from tests.support.server.workers import Workers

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


@pytest.mark.slow
@pytest.mark.parametrize(
    "error",
    [StoreError("failed"), InvariantViolation(Invariant.COMMIT_MONOTONIC, "back"), OSError(errno.EIO, "failed")],
    ids=["store", "invariant", "disk"],
)
def test_errors_in_a_call_handler_are_fatal_if_they_indicate_broken_member_state(
    stepped: SteppedNode, error: Exception
) -> None:
    break_handlers(stepped, error)
    with pytest.raises(type(error)):
        stepped.call(Method.PUT, 7)


def test_exceptions_in_peer_handlers_and_admin_writes_are_fatal(stepped: SteppedNode) -> None:
    break_handlers(stepped, ValueError("a mistake"))
    with pytest.raises(ValueError, match="a mistake"):
        stepped.event(_engine.EV_PEER_UP, 1, b"")
    stepped.now = monotonic()
    for method in Method:
        if method.service == ADMIN and method.writes:
            with pytest.raises(ValueError, match="a mistake"):
                stepped.call(method, 7)
                stepped.node.run(until=lambda: not stepped.member.reads.waiting)


def test_an_exception_in_a_query_of_the_raft_core_fails_only_its_call(stepped: SteppedNode, monkeypatch) -> None:
    monkeypatch.setattr(stepped.member.raft, "_member_status", Mock(side_effect=KeyError))
    for call_id, query in enumerate((stepped.member.raft.status, partial(Configuration.decode, b"\x01"))):
        stepped.node.calls._serve_each = lambda _calls, query=query: query()
        stepped.call(Method.STATUS, call_id)
    assert stepped.errors == dict.fromkeys((0, 1), INTERNAL_FAULT.message)


@pytest.mark.parametrize(
    ("method", "broken"),
    [
        (Method.LEASE_KEEP_ALIVE, "_begin"),
        (Method.LEASE_KEEP_ALIVE, "_remove_from_slot"),
        (Method.LEASE_KEEP_ALIVE, "_propose"),
        (Method.LEASE_TIME_TO_LIVE, "_begin"),
        (Method.LEASE_TIME_TO_LIVE, "_remove_from_slot"),
    ],
)
def test_an_exception_that_leaves_the_lessor_half_changed_is_fatal(
    stepped: SteppedNode, monkeypatch, method: Method, broken: str
) -> None:
    node, lessor, leases = stepped.node, stepped.member.lessor, stepped.member.store.leases
    del node.calls._serve_each, node.frontend.kv.handle
    stepped.now = monotonic()
    stepped.call(Method.LEASE_GRANT, 1, LeaseGrantRequest(ID=7, TTL=600).SerializeToString())
    node.run(until=lambda: 7 in lessor._slot_of and not stepped.member.reads.waiting)
    node._next_tick = math.inf  # A tick has no guard, so it must not be the first to reach the broken step.
    monkeypatch.setattr(lessor, broken, Mock(side_effect=KeyError("a mistake")))
    if broken == "_begin":
        lessor._term = 0
    elif broken == "_propose":
        leases.remaining[7] = 100
    else:
        lessor._slot_of[7], leases.changed = 0, [7]
    request = method.request(ID=7).SerializeToString()
    if method == Method.LEASE_KEEP_ALIVE:
        stepped.event(_engine.EV_STREAM_OPEN, 2, method, None)
        stepped.event(_engine.EV_STREAM_MESSAGE, 2, request)
    else:
        stepped.call(method, 2, request)
    with pytest.raises(KeyError, match="a mistake"):
        for _ in range(10):
            node.frontend.advance(monotonic())


def test_a_request_that_breaks_validation_fails_no_other_call_of_its_batch(stepped: SteppedNode, monkeypatch) -> None:
    good, bad = (RangeRequest(key=key, serializable=True).SerializeToString() for key in (b"good", b"bad"))
    admit = kv.admit_ranges
    monkeypatch.setattr(
        kv, "admit_ranges", lambda ids, batch, limit: 1 / 0 if bad in batch else admit(ids, batch, limit)
    )
    del stepped.node.frontend.kv.handle
    stepped.node.calls.dispatch(Calls(Method.RANGE, [1, 2, 3], [good, bad, good], 0.0))
    wait_until("both responses", lambda: stepped.node.turn() or set(stepped.engine.answers) == {1, 3})
    assert stepped.errors == {2: INTERNAL_FAULT.message}


def test_each_error_is_counted_but_a_source_is_logged_at_a_limited_rate() -> None:
    lines, now = io.StringIO(), 0.0
    errors = InternalErrors(Logger(stream=lines), lambda: now)
    for source in "aaab":
        errors.report(source, ValueError(), "alice")
    now = LOG_INTERVAL_SECONDS
    errors.report("a", ValueError(), "alice")
    assert errors.totals() == {"a": 4, "b": 1}
    assert re.findall(r"source=(.) user=alice .* total=(.)", lines.getvalue()) == [("a", "1"), ("b", "1"), ("a", "4")]


def test_a_scrape_reports_the_state_at_its_copy_and_later_requests_share_the_next_copy(
    stepped: SteppedNode, monkeypatch
) -> None:
    node, workers = stepped.node, Workers()
    monkeypatch.setattr(node, "workers", workers)
    stepped.event(_engine.EV_HTTP, 1, "GET", "/metrics")
    node.metrics.defragmentation.seconds.add(1.0)
    node.metrics.forwarded_stages["quorum"].add(1.0)
    for call_id in (2, 3):
        stepped.event(_engine.EV_HTTP, call_id, "GET", "/metrics")
    for _ in range(2):
        assert len(workers.jobs) == 1
        workers.work()
    monkeypatch.undo()
    for name in (b"defrag_duration_seconds_count", b'forwarded_stage_duration_seconds_count{stage="quorum"}'):
        assert [name + b" 1.0" in page for _, page in stepped.engine.http] == [False, True, True]
