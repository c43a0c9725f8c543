"""Write requests as plain objects, which the prefetch, the permission checks and apply share.

Reading a field of a protobuf message looks the field up by name and creates an object, which costs more than a lookup
in the index. A write passes through several steps on each member, so its fields are read only once, here.

A transaction's branch is converted when it is first needed. Most failure branches never are, and apply can pause
between the nested transactions of a very large request.
"""

from __future__ import annotations

from typing import Final, final

from mypy_extensions import mypyc_attr

from raftkv_node.pb import rpc_pb2

VERSION: Final[int] = rpc_pb2.Compare.VERSION
CREATE: Final[int] = rpc_pb2.Compare.CREATE
MOD: Final[int] = rpc_pb2.Compare.MOD
VALUE: Final[int] = rpc_pb2.Compare.VALUE

parse_put: Final = rpc_pb2.PutRequest.FromString
parse_delete: Final = rpc_pb2.DeleteRangeRequest.FromString
parse_txn: Final = rpc_pb2.TxnRequest.FromString


@final
@mypyc_attr(acyclic=True)
class Put:
    """The fields of a PutRequest."""

    __slots__ = ("ignore_lease", "ignore_value", "key", "lease", "prev_kv", "value")

    def __init__(self, request: rpc_pb2.PutRequest) -> None:
        self.key: Final[bytes] = request.key
        self.value: Final[bytes] = request.value
        self.lease: Final[int] = request.lease
        self.prev_kv: Final[bool] = request.prev_kv
        self.ignore_value: Final[bool] = request.ignore_value
        self.ignore_lease: Final[bool] = request.ignore_lease


@final
@mypyc_attr(acyclic=True)
class Delete:
    """The fields of a DeleteRangeRequest."""

    __slots__ = ("key", "prev_kv", "range_end", "request")

    def __init__(self, request: rpc_pb2.DeleteRangeRequest) -> None:
        self.request: Final = request
        self.key: Final[bytes] = request.key
        self.range_end: Final[bytes] = request.range_end
        self.prev_kv: Final[bool] = request.prev_kv


@final
@mypyc_attr(acyclic=True)
class Comparison:
    """The fields of a Compare message."""

    __slots__ = ("is_indexed", "key", "number", "range_end", "request", "result", "target")

    def __init__(self, request: rpc_pb2.Compare) -> None:
        self.request: Final = request
        self.key: Final[bytes] = request.key
        self.range_end: Final[bytes] = request.range_end
        self.result: Final[int] = request.result
        self.target: Final[int] = request.target
        self.is_indexed = len(self.range_end) == 0
        """Whether one index entry decides the comparison."""
        self.number = 0
        """The revision or version to compare with."""
        if self.target == MOD:
            self.number = request.mod_revision
        elif self.target == CREATE:
            self.number = request.create_revision
        elif self.target == VERSION:
            self.number = request.version
        else:
            self.is_indexed = False


@final
@mypyc_attr(acyclic=True)
class Txn:
    """A TxnRequest, and the outcome of its comparisons."""

    __slots__ = ("_comparisons", "_failure", "_success", "request", "succeeded")

    def __init__(self, request: rpc_pb2.TxnRequest) -> None:
        self.request: Final = request
        self.succeeded = False
        """Whether all comparisons hold. `apply.txn.choose_path` sets it."""
        self._comparisons: list[Comparison] | None = None
        self._success: list[Operation] | None = None
        self._failure: list[Operation] | None = None

    def comparisons(self) -> list[Comparison]:
        """Returns the comparisons."""
        if self._comparisons is None:
            # Iterating over a repeated field ends with an exception, which costs more than a slice.
            self._comparisons = [Comparison(compare) for compare in self.request.compare[:]]
        return self._comparisons

    def branch(self, succeeded: bool) -> list[Operation]:
        """Returns the operations of the success branch or the failure branch."""
        if succeeded:
            if self._success is None:
                self._success = _operations(self.request.success[:])
            return self._success
        if self._failure is None:
            self._failure = _operations(self.request.failure[:])
        return self._failure

    def chosen(self) -> list[Operation]:
        """Returns the operations of the branch that `succeeded` selects."""
        return self.branch(self.succeeded)


Write = Put | Delete | Txn
Operation = Put | Delete | Txn | rpc_pb2.RangeRequest


def _operations(ops: list[rpc_pb2.RequestOp]) -> list[Operation]:
    """Converts a branch. An operation without a request has neither an effect nor a response, and is omitted."""
    converted: list[Operation] = []
    for op in ops:
        kind = op.WhichOneof("request")
        if kind == "request_put":
            converted.append(Put(op.request_put))
        elif kind == "request_range":
            converted.append(op.request_range)
        elif kind == "request_delete_range":
            converted.append(Delete(op.request_delete_range))
        elif kind == "request_txn":
            converted.append(Txn(op.request_txn))
    return converted
