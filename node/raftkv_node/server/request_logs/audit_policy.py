"""Decides which requests the audit log records, and which parts of them.

A record is built only from fields that this module names. A value, a password or a field that is added to the protocol
later can therefore never reach the log by accident.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import islice
from typing import Any, Final, NamedTuple

from google.protobuf.descriptor import FieldDescriptor
from google.protobuf.message import DecodeError, Message

from raftkv_node.api.methods import BY_NUMBER, Method
from raftkv_node.pb import admin_pb2, rpc_pb2
from raftkv_node.store.apply.compare_and_put import match_compare_and_put

MAX_TEXT_BYTES: Final = 4096
"""Maximum length of a key or name in a record. A longer one is cut off, and the record is marked as truncated."""
MAX_LISTED_BYTES: Final = 128 << 10
"""Maximum size of the operations that one record lists, before escaping."""
MAX_EXAMINED_OPERATIONS: Final = 4096
"""Maximum number of operations of a transaction that are examined. A larger transaction is always recorded."""
MAX_TURN_OPERATIONS: Final = 65_536
"""Maximum number of operations that are examined in all transactions of one turn. This happens before authorization, so
any client could otherwise delay heartbeats. Further transactions are recorded without their operations."""
MAX_LIST_ITEMS: Final = 32
"""Maximum number of items that are recorded from a repeated field."""
_OPERATION_OVERHEAD_BYTES: Final = 64

_KEY_WRITES: Final = frozenset(
    (
        *(Method.PUT, Method.DELETE_RANGE, Method.TXN, Method.LEASE_REVOKE),
        *(Method.LOCK, Method.UNLOCK, Method.CAMPAIGN, Method.PROCLAIM, Method.RESIGN),
    )
)
_KEY_READS: Final = frozenset(
    (
        *(Method.RANGE, Method.RANGE_STREAM, Method.WATCH, Method.LEASE_TIME_TO_LIVE, Method.LEADER, Method.OBSERVE),
        *(Method.PUT, Method.DELETE_RANGE, Method.TXN),  # they can return the previous value, compare or read
    )
)
ADMINISTRATIVE_METHODS: Final = frozenset(
    {method for method in Method if method.writes} - _KEY_WRITES - {Method.LEASE_GRANT, Method.LEASE_KEEP_ALIVE}
    | {Method.AUTHENTICATE, Method.DEFRAGMENT, Method.DOWNGRADE, Method.SNAPSHOT, Method.READ_SNAPSHOT}
)
"""The methods that are recorded regardless of prefixes. A new RPC that writes is included by default."""

_RECORDED_FIELDS: Final = frozenset(
    (
        *("name", "user", "role", "perm", "key", "range_end", "options"),
        *("ID", "peerURLs", "isLearner", "targetID", "identity", "member_id", "cluster_id", "cluster_deleted"),
        *("settings", "action", "memberID", "alarm", "version", "revision", "physical", "phase", "source_cluster_id"),
        *("prefix", "max_bytes", "max_keys"),
    )
)
"""The top-level fields of a request that are recorded, together with the fields of the messages that they contain."""
_HEXADECIMAL_FIELDS: Final = frozenset(
    ("ID", "targetID", "memberID", "member_id", "cluster_id", "source_cluster_id", "leaving")
)
"""IDs are written as etcdctl prints them. Many JSON parsers would round a 64-bit number."""
_ESCAPES: Final = [
    "\\\\" if byte == 0x5C else chr(byte) if 0x20 <= byte < 0x7F else f"\\x{byte:02x}" for byte in range(256)
]
_TO_THE_END: Final = b"\0"
"""The range end that means all keys from the start key on."""

Details = dict[str, Any]
"""The fields of a record that describe the request."""


class Operation(NamedTuple):
    """An access to a key or a key range."""

    type: str
    key: bytes
    range_end: bytes = b""
    reads: bool = True
    writes: bool = False
    lease: int = 0
    branch: str = ""
    """In a transaction, the top-level list that contains the operation: compare, success or failure."""


def touches(prefixes: tuple[bytes, ...], key: bytes, range_end: bytes) -> bool:
    """Returns whether a key or key range can contain a key that starts with one of `prefixes`."""
    if not range_end:
        return key.startswith(prefixes)
    return key.startswith(prefixes) or any(
        key < prefix and (range_end == _TO_THE_END or prefix < range_end) for prefix in prefixes
    )


class AuditPolicy:
    """Selects administrative requests, and the writes and reads under the configured prefixes."""

    def __init__(self, write_prefixes: Sequence[bytes], read_prefixes: Sequence[bytes]) -> None:
        self._write_prefixes = tuple(write_prefixes)
        self._read_prefixes = tuple(read_prefixes)
        self.methods: frozenset[int] = ADMINISTRATIVE_METHODS.union(
            _KEY_WRITES if write_prefixes else (), _KEY_READS if read_prefixes else ()
        )
        """The methods whose requests may be recorded."""
        self._examined_operations = 0

    def describe_all(self, method: int, messages: list[bytes]) -> list[Details | None]:
        """Describes the requests to one method that arrived in a turn, within `MAX_TURN_OPERATIONS`."""
        if method != Method.TXN:
            return [self.describe(method, message) for message in messages]
        self._examined_operations = 0
        described: list[Details | None] = [None] * len(messages)
        # The smallest come first, so that a flood of large transactions does not cost other clients their details.
        for position, message in sorted(enumerate(messages), key=lambda item: len(item[1])):
            if self._examined_operations < MAX_TURN_OPERATIONS or match_compare_and_put(message) is not None:
                described[position] = self.describe(method, message)
            else:
                described[position] = _Renderer(truncated=True).operations([])
        return described

    def describe(self, method: int, message: bytes) -> Details | None:
        """Returns the details to record for a request to one of `methods`, or None if it is not recorded."""
        try:
            request: Any = BY_NUMBER[method].request.FromString(message)
        except DecodeError:
            return {"request": {}} if method in ADMINISTRATIVE_METHODS else None  # the member rejects it too
        # The keys of a lease are unknown until the request runs, so they may be under any prefix.
        if method in ADMINISTRATIVE_METHODS or method in (Method.LEASE_REVOKE, Method.LEASE_TIME_TO_LIVE):
            return _Renderer().request(request) if _is_relevant(method, request) else None
        operations = list(islice(_operations(method, request), MAX_EXAMINED_OPERATIONS + 1))
        self._examined_operations += len(operations)
        matching = [operation for operation in operations if self._matches(operation)]
        truncated = len(operations) > MAX_EXAMINED_OPERATIONS
        return _Renderer(truncated).operations(matching) if matching or truncated else None

    def _matches(self, operation: Operation) -> bool:
        return (operation.writes and touches(self._write_prefixes, operation.key, operation.range_end)) or (
            operation.reads and touches(self._read_prefixes, operation.key, operation.range_end)
        )


def _is_relevant(method: int, request: Any) -> bool:
    """Returns False for the forms of a request that only query state, or continue a transfer that is recorded."""
    if method == Method.ALARM:
        return bool(request.action != rpc_pb2.AlarmRequest.GET)
    if method == Method.LEASE_TIME_TO_LIVE:
        return bool(request.keys)
    if method == Method.READ_SNAPSHOT:
        return not request.offset
    if method == Method.FOLLOW:
        is_cutover = request.phase in (admin_pb2.FOLLOW_PHASE_TAKING_OVER, admin_pb2.FOLLOW_PHASE_OPENED)
        return bool(is_cutover or request.claims or request.HasField("accounts"))
    return True


def _operations(method: int, request: Any, branch: str = "") -> Iterator[Operation]:
    """Yields the key accesses of a request. Both branches of a transaction are included, at every depth."""
    if method == Method.PUT:
        yield Operation("put", request.key, b"", request.prev_kv, True, request.lease, branch)
    elif method in (Method.RANGE, Method.RANGE_STREAM):
        yield Operation("range", request.key, request.range_end, branch=branch)
    elif method == Method.DELETE_RANGE:
        yield Operation("delete", request.key, request.range_end, request.prev_kv, True, branch=branch)
    elif method == Method.TXN:
        yield from _transaction_operations(request, branch)
    elif method == Method.WATCH:
        if request.HasField("create_request"):
            yield Operation("watch", request.create_request.key, request.create_request.range_end)
    elif method in (Method.LOCK, Method.CAMPAIGN):
        yield Operation("put", request.name + b"/", request.name + b"0", False, True, request.lease)
    elif method in (Method.LEADER, Method.OBSERVE):
        yield Operation("range" if method == Method.LEADER else "watch", request.name + b"/", request.name + b"0")
    else:
        key = request.key if method == Method.UNLOCK else request.leader.key
        yield Operation("put" if method == Method.PROCLAIM else "delete", key, reads=False, writes=True)


_TRANSACTION_METHODS: Final = {
    "request_range": Method.RANGE,
    "request_put": Method.PUT,
    "request_delete_range": Method.DELETE_RANGE,
    "request_txn": Method.TXN,
}
_NO_ACCESS: Final = Operation("", b"", reads=False)
"""Stands for an item that accesses no key itself, so that every item counts toward `MAX_EXAMINED_OPERATIONS`."""


def _transaction_operations(request: rpc_pb2.TxnRequest, branch: str) -> Iterator[Operation]:
    for compare in request.compare:
        yield Operation("compare", compare.key, compare.range_end, branch=branch or "compare")
    for name, items in (("success", request.success), ("failure", request.failure)):
        for item in items:
            kind = item.WhichOneof("request")
            if kind in (None, "request_txn"):
                yield _NO_ACCESS
            if kind is not None:
                yield from _operations(_TRANSACTION_METHODS[kind], getattr(item, kind), branch or name)


class _Renderer:
    """Converts the parts of one request to JSON values, within the size limits."""

    def __init__(self, truncated: bool = False) -> None:
        self._truncated = truncated

    def request(self, request: Message) -> Details:
        fields = {
            field.name: self._field(field, value)
            for field, value in request.ListFields()
            if field.name in _RECORDED_FIELDS
        }
        return self._marked({"request": fields})

    def operations(self, operations: list[Operation]) -> Details:
        listed: list[dict[str, str]] = []
        listed_bytes = 0
        # Writes come first, so that reads cannot displace them from a truncated record.
        for operation in sorted(operations, key=lambda candidate: not candidate.writes):
            if listed_bytes >= MAX_LISTED_BYTES:
                self._truncated = True
                break
            listed_bytes += _OPERATION_OVERHEAD_BYTES
            listed_bytes += min(len(operation.key), MAX_TEXT_BYTES) + min(len(operation.range_end), MAX_TEXT_BYTES)
            fields = {"type": operation.type, "key": self._key(operation.key)}
            if operation.range_end:
                fields["range_end"] = self._key(operation.range_end)
            if operation.lease:
                fields["lease"] = f"{operation.lease:x}"
            if operation.branch:
                fields["branch"] = operation.branch
            listed.append(fields)
        return self._marked({"operations": listed})

    def _marked(self, details: Details) -> Details:
        return {**details, "truncated": True} if self._truncated else details

    def _key(self, key: bytes) -> str:
        """Returns a key as printable ASCII, in the notation that `text_key` converts back to the same bytes."""
        self._truncated |= len(key) > MAX_TEXT_BYTES
        return key[:MAX_TEXT_BYTES].decode("latin-1").translate(_ESCAPES)

    def _field(self, field: FieldDescriptor, value: Any) -> Any:
        if isinstance(value, Message | bytes | str | int):
            return self._value(field, value)
        self._truncated |= len(value) > MAX_LIST_ITEMS
        if field.message_type is not None and field.message_type.GetOptions().map_entry:  # the zones by member ID
            return {f"{key:x}": self._key(value[key].encode()) for key in islice(value, MAX_LIST_ITEMS)}
        return [self._value(field, item) for item in islice(value, MAX_LIST_ITEMS)]

    def _value(self, field: FieldDescriptor, value: Any) -> Any:
        if isinstance(value, Message):
            return {inner.name: self._field(inner, item) for inner, item in value.ListFields()}
        if isinstance(value, bytes):
            return self._key(value)
        if isinstance(value, str):
            self._truncated |= len(value) > MAX_TEXT_BYTES
            return value[:MAX_TEXT_BYTES]
        if field.enum_type is not None and value in field.enum_type.values_by_number:
            return field.enum_type.values_by_number[value].name
        return f"{value:x}" if field.name in _HEXADECIMAL_FIELDS else value
