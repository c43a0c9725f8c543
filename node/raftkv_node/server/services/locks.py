"""The Lock service. The oldest key under a lock's name holds the lock until it is deleted (see `concurrency.py`)."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from raftkv_node.api.methods import LOCKS
from raftkv_node.pb import lock_pb2, rpc_pb2
from raftkv_node.server.runtime.calls import ClientCall
from raftkv_node.server.services.concurrency import (
    KeyAccess,
    concurrency_error,
    join_queue,
    wait_until_first,
    with_etcd_errors,
)
from raftkv_node.server.services.unary import UnaryService
from raftkv_node.server.streams.multi_step_calls import MultiStepCalls, Steps

SESSION_EXPIRED: Final = concurrency_error("mutex: session is expired")


class LockService(UnaryService):
    """Handles the RPCs of etcd's Lock service."""

    def __init__(self, calls: MultiStepCalls, keys: Callable[[str], KeyAccess]) -> None:
        self._calls = calls
        self._keys = keys
        super().__init__((LOCKS,))

    def _lock(self, call: ClientCall, request: lock_pb2.LockRequest, _now: float) -> None:
        steps = with_etcd_errors(_lock(self._keys(call.user), request))
        self._calls.begin(call, steps, may_wait=True, request_bytes=request.ByteSize())

    def _unlock(self, call: ClientCall, request: lock_pb2.UnlockRequest, _now: float) -> None:
        self._calls.begin(call, with_etcd_errors(_unlock(self._keys(call.user), request)), may_wait=False)


def _lock(keys: KeyAccess, request: lock_pb2.LockRequest) -> Steps[bytes]:
    lease = request.lease or (yield from keys.grant())
    position = yield from join_queue(keys, request.name, lease)
    position, header = yield from wait_until_first(keys, request.name, position, SESSION_EXPIRED)
    return lock_pb2.LockResponse(header=header, key=position.key).SerializeToString()


def _unlock(keys: KeyAccess, request: lock_pb2.UnlockRequest) -> Steps[bytes]:
    delete = rpc_pb2.RequestOp(request_delete_range=rpc_pb2.DeleteRangeRequest(key=request.key))
    response = yield from keys.change(rpc_pb2.TxnRequest(success=[delete]))
    return lock_pb2.UnlockResponse(header=response.header).SerializeToString()
