"""Refuses writes that depend on a damaged value. Once in the log, they would stop each member that lacks it (D19)."""

from __future__ import annotations

from raftkv_node.api.kv import Admitted
from raftkv_node.pb import rpc_pb2
from raftkv_node.server.runtime.faults import REQUIRES_DAMAGED_VALUE
from raftkv_node.store import commands
from raftkv_node.store.apply.value_dependencies import requires_damaged_value
from raftkv_node.store.mvcc.state import Mvcc


def without_damaged_values(kind: int, admitted: Admitted, mvcc: Mvcc) -> Admitted:
    """Returns `admitted` with errors in place of the writes that compare or keep a damaged value."""
    if kind not in (commands.PUT, commands.TXN):
        return admitted
    request_type = rpc_pb2.PutRequest if kind == commands.PUT else rpc_pb2.TxnRequest
    kept = Admitted([], [], list(admitted.errors))
    kept.has_copies = admitted.has_copies
    for call_id, payload in zip(admitted.call_ids, admitted.payloads, strict=True):
        if requires_damaged_value(mvcc, request_type.FromString(payload)):
            kept.errors.append((call_id, REQUIRES_DAMAGED_VALUE))
        else:
            kept.call_ids.append(call_id)
            kept.payloads.append(payload)
    return kept
