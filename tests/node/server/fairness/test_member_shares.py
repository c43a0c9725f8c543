"""A member compares the writes of other members with those of its own clients in the same unit."""

from __future__ import annotations

from typing import Any

import pytest
from raftkv_node.api.methods import Method
from raftkv_node.pb import rpc_pb2

from benchmarks.turn_cost import Group
from tests.support.polling import wait_until

pytestmark = pytest.mark.interpreted("passes a fake engine to compiled code")

CALLS, ROUNDS = 4, 10
TXN = rpc_pb2.TxnRequest(success=[{"request_put": {"key": b"%d" % number}} for number in range(16)])
LARGE_PUT = rpc_pb2.PutRequest(key=b"k", value=bytes(32 << 10))


@pytest.mark.slow
@pytest.mark.parametrize(("method", "write"), [(Method.TXN, TXN), (Method.PUT, LARGE_PUT)], ids=["txn", "large put"])
def test_equal_write_load_on_all_members_does_not_reduce_the_batch_size(method: int, write: Any) -> None:
    with Group(3) as group:
        nodes: list[Any] = group.nodes
        sent = 0

        def are_answered() -> bool:
            for node in nodes * 10:
                node.turn()
            return all(node.engine.answered == sent for node in nodes)

        for _ in range(ROUNDS):
            for node in nodes:
                node.engine.call(method, list(range(sent + 1, sent + 1 + CALLS)), [write.SerializeToString()] * CALLS)
            sent += CALLS
            wait_until("all responses", are_answered)
        assert not any(node.frontend.scheduler.writes.load.is_limited(0.0) for node in nodes)
