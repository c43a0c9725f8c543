"""Lists the requests in log entries without applying them."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import suppress

from google.protobuf.message import DecodeError

from raftkv_node.pb.rpc_pb2 import Compare, DeleteRangeRequest, PutRequest, TxnRequest
from raftkv_node.raft.types import Entry, EntryType
from raftkv_node.store import commands
from raftkv_node.store.errors import UnknownCommand

Operation = PutRequest | DeleteRangeRequest | Compare


def commands_of(entry: Entry) -> list[tuple[int, bytes]]:
    """Returns the result of `decode`, or no commands for an entry that cannot be decoded."""
    return decode(entry) or []


def decode(entry: Entry) -> list[tuple[int, bytes]] | None:
    """Returns the kind and the payload of each command, or None. Raises `UnknownCommand` for a newer release's."""
    if entry.type == EntryType.CONFIG or not entry.data:
        return []
    try:
        batch = commands.decode_batch(entry.data)
    except (MemoryError, UnknownCommand):
        raise
    except Exception:  # The replay fails on the same entry, and reports it.
        return None
    commands.check_known(batch.kinds)
    return list(zip(batch.kinds, batch.payloads, strict=True))


def operations_of(kind: int, payload: bytes) -> Iterator[Operation]:
    """Yields the writes and comparisons of a command, from all branches. A malformed command has none."""
    with suppress(DecodeError):
        if kind == commands.PUT:
            yield PutRequest.FromString(payload)
        elif kind == commands.DELETE_RANGE:
            yield DeleteRangeRequest.FromString(payload)
        elif kind == commands.TXN:
            txns = [TxnRequest.FromString(payload)]
            for txn in txns:
                yield from txn.compare
                for op in (*txn.success, *txn.failure):
                    if op.HasField("request_put"):
                        yield op.request_put
                    elif op.HasField("request_delete_range"):
                        yield op.request_delete_range
                    elif op.HasField("request_txn"):
                        txns.append(op.request_txn)


def puts_of(entries: Iterable[Entry]) -> Iterator[PutRequest]:
    for entry in entries:
        for command in commands_of(entry):
            yield from (op for op in operations_of(*command) if isinstance(op, PutRequest))
