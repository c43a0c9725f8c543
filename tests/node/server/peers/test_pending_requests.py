"""Requests to other members while the leader changes."""

from __future__ import annotations

from types import SimpleNamespace

import pytest
from raftkv_node.api.errors import NOT_LEADER, TIMEOUT
from raftkv_node.api.methods import Method
from raftkv_node.server.peers.pending_requests import PendingRequests


@pytest.mark.parametrize(
    ("method", "leader_id", "expected"),
    [
        (Method.LEASE_TIME_TO_LIVE, 3, NOT_LEADER),
        (Method.LEASE_LEASES, 3, NOT_LEADER),
        (Method.LEASE_LEASES, 2, TIMEOUT),
        (Method.LEASE_LEASES, 0, TIMEOUT),
        (Method.MEMBER_ADD, 3, TIMEOUT),
    ],
)
def test_a_leader_change_aborts_forwarded_lease_queries_but_not_other_peer_requests(method, leader_id, expected):
    requests, results = PendingRequests(SimpleNamespace(forward=lambda *_: True)), []
    assert requests.ask(2, method, b"", 7.0, results.append)
    requests.tick(1.0, leader_id)
    requests.tick(7.0, leader_id)
    assert results == [expected]
