"""Calls that wait for the read index are counted when they are rejected, and dropped when they are cancelled."""

from __future__ import annotations

import pytest
from raftkv_node import _engine
from raftkv_node.api.methods import Method
from raftkv_node.pb import auth_pb2, rpc_pb2
from raftkv_node.server.consensus import reads
from raftkv_node.server.fairness.batch import Calls
from raftkv_node.server.services.auth import AuthService
from raftkv_node.store.errors import TOO_MANY_REQUESTS

from tests.support.server.stepped_node import SteppedNode

pytestmark = [pytest.mark.slow, pytest.mark.interpreted]
GET = rpc_pb2.RangeRequest(key=b"k").SerializeToString()


def send_two(stepped: SteppedNode, method: int) -> None:
    """Passes the calls 1 and 2 to the real services."""
    del stepped.node.frontend.kv.handle, stepped.node.calls._serve_each
    stepped.node.calls.dispatch(Calls(method, [1, 2], [GET if method == Method.RANGE else b""] * 2, stepped.now))


@pytest.mark.parametrize("method", [Method.RANGE, Method.AUTHENTICATE, Method.LEASE_TIME_TO_LIVE, Method.MEMBER_REMOVE])
def test_a_call_rejected_by_a_full_read_index_queue_is_counted_once_in_the_metrics(
    stepped: SteppedNode, monkeypatch: pytest.MonkeyPatch, method: int
) -> None:
    stepped.member.store.accounts.enabled = method == Method.MEMBER_REMOVE  # This call then waits in the auth gate.
    with monkeypatch.context() as patch:
        patch.setattr(reads, "MAX_WAITING_READS", 0)
        send_two(stepped, method)
    for _ in range(2):
        stepped.node.frontend.tick(stepped.now)
    assert stepped.errors == dict.fromkeys((1, 2), TOO_MANY_REQUESTS.message)
    assert stepped.node.metrics.rejected_requests == {("", "memory"): 2}


def test_a_cancelled_read_does_not_reach_the_store(stepped: SteppedNode) -> None:
    send_two(stepped, Method.RANGE)
    stepped.event(_engine.EV_CANCELLED, 1)
    stepped.tick(stepped.now)
    while stepped.node.frontend.advance(stepped.now):
        pass
    assert stepped.member.store.ranges_total == 1


def test_a_cancelled_login_does_not_wait_for_bcrypt(stepped: SteppedNode, monkeypatch: pytest.MonkeyPatch) -> None:
    jobs: list[object] = []
    monkeypatch.setattr(AuthService, "_user_with_password", lambda *_: auth_pb2.User())
    monkeypatch.setattr(stepped.node.workers, "submit_long", jobs.append)
    send_two(stepped, Method.AUTHENTICATE)
    stepped.event(_engine.EV_CANCELLED, 1)
    stepped.node.frontend.advance(stepped.now)
    assert (len(jobs), stepped.node.services.passwords.waiting) == (1, 0)
