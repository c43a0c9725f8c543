"""Estimates the cost of writes whose work depends on the data and not on the size of the request.

The keys are counted when the request arrives. The index counts a range without scanning it. Costs are in small puts, as
in `write_load.py`.
"""

from __future__ import annotations

from typing import Final, final

from raftkv_node.api.checked_txn import CheckedWrite
from raftkv_node.api.kv import Txns, admit_puts, admit_txns
from raftkv_node.api.methods import BY_NUMBER, Method
from raftkv_node.config.node_config import NodeConfig
from raftkv_node.pb import rpc_pb2
from raftkv_node.server.consensus.copy_limits import max_copied_bytes
from raftkv_node.server.fairness.batch import Calls
from raftkv_node.server.fairness.write_load import FULL_ENTRY_COST
from raftkv_node.store.auth.checks import encode_caller
from raftkv_node.store.ranges import interval_end
from raftkv_node.store.store import Store

KEYS_PER_COST: Final = 8
"""Number of deleted or compared keys that cost as much as one small put."""
MAX_COST: Final = 16 * FULL_ENTRY_COST
"""The maximum cost of one request. On a saturated member, the client's next writes wait until the other clients have
written as much, and they should not time out."""
MAX_COUNTED_RANGES: Final = 512
"""A transaction with more ranges gets `MAX_COST`. Nested transactions can hold over 100,000 ranges, and counting their
keys would block the event loop."""
MAX_COUNTED_OPERATIONS: Final = 2 * MAX_COST
"""A transaction with more operations, in all its branches together, gets `MAX_COST` for the same reason."""
RECORD_BYTES: Final = 64
"""Estimated size of a stored revision without its key and value."""


def written_bytes(store: Store, config: NodeConfig, calls: Calls, position: int) -> int:
    """Returns the estimated size of the history that one call adds, or 0 for a read."""
    payloads, records = [calls.messages[position]], 1
    if calls.method == Method.PUT:
        payloads = admit_puts([0], payloads, config.max_request_bytes).payloads
    elif calls.method == Method.TXN:
        txns = admit_txns([0], payloads, config.max_request_bytes, config.max_txn_ops)
        payloads, records = txns.writes.payloads, txn_costs(store, txns).get(0, 1)
    if not payloads or not BY_NUMBER[calls.method].writes:
        return 0
    payload, caller = payloads[0], encode_caller(store.accounts, calls.user)
    copied_bytes = max_copied_bytes(store, payload, caller) if isinstance(payload, CheckedWrite) else 0
    return len(payload) + copied_bytes + records * RECORD_BYTES


def deletion_cost(store: Store, payload: bytes) -> int:
    """Returns the cost of the keys that a valid DeleteRange request deletes."""
    request = rpc_pb2.DeleteRangeRequest.FromString(payload)
    return _range_cost(store, request.key, request.range_end) if request.range_end else 0


def revocation_cost(store: Store, payload: bytes) -> int:
    """Returns the cost of the keys that a valid LeaseRevoke request deletes."""
    return min(store.leases.count_keys(rpc_pb2.LeaseRevokeRequest.FromString(payload).ID) // KEYS_PER_COST, MAX_COST)


def txn_costs(store: Store, txns: Txns) -> dict[int, int]:
    """Returns the `txn_cost` of each parsed write by call ID. Validation has already counted most transactions."""
    return {
        call_id: min(summary.flat_operations, MAX_COST) if summary.is_flat else txn_cost(store, request)
        for call_id, request, summary in txns.parsed_writes
    }


def txn_cost(store: Store, request: rpc_pb2.TxnRequest) -> int:
    """Returns the cost of a transaction's comparisons, and of the operations of its more expensive branch."""
    return _TxnEstimate(store).cost_of(request)


@final
class _TxnEstimate:
    """Computes the cost of one request, including its nested transactions."""

    def __init__(self, store: Store) -> None:
        self._store = store
        self._ranges = 0
        self._operations = 0

    def cost_of(self, request: rpc_pb2.TxnRequest) -> int:
        self._operations += len(request.compare) + len(request.success) + len(request.failure)
        if self._operations > MAX_COUNTED_OPERATIONS:
            return MAX_COST
        cost = 0
        for compare in request.compare:
            cost += 1 + (self._cost_of_range(compare.key, compare.range_end) if compare.range_end else 0)
        highest = 0
        for branch in (request.success, request.failure):
            branch_cost = 0
            for op in branch:
                branch_cost += 1
                kind = op.WhichOneof("request")
                if kind == "request_delete_range" and op.request_delete_range.range_end:
                    branch_cost += self._cost_of_range(op.request_delete_range.key, op.request_delete_range.range_end)
                elif kind == "request_txn":
                    branch_cost += self.cost_of(op.request_txn)
                if cost + branch_cost >= MAX_COST:
                    return MAX_COST
            highest = max(highest, branch_cost)
        return min(cost + highest, MAX_COST)

    def _cost_of_range(self, key: bytes, range_end: bytes) -> int:
        self._ranges += 1
        return _range_cost(self._store, key, range_end) if self._ranges <= MAX_COUNTED_RANGES else MAX_COST


def _range_cost(store: Store, key: bytes, range_end: bytes) -> int:
    with store.mvcc.lock:
        keys = store.mvcc.index.live.count(key, interval_end(range_end, key))
    return min(keys // KEYS_PER_COST, MAX_COST)
