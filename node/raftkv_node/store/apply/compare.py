"""Evaluates the comparisons of transactions.

Never compiled (`docs/internals/map.md`): one comparison on a worker may scan every key, and the event loop can only
acquire the GIL between interpreted instructions.
"""

from __future__ import annotations

from collections.abc import Generator

from raftkv_node.pb import rpc_pb2
from raftkv_node.pb.kv_pb2 import KeyValue
from raftkv_node.store.budget import BYTES_PER_KEY, Budget
from raftkv_node.store.encoding import parse_record
from raftkv_node.store.mvcc.cursor import View, read_records
from raftkv_node.store.mvcc.entry import Entry
from raftkv_node.store.mvcc.state import Mvcc
from raftkv_node.store.ranges import interval_end

Compare = rpc_pb2.Compare
INDEX_TARGETS = frozenset({Compare.VERSION, Compare.CREATE, Compare.MOD})
"""The targets for which apply compares a single key without reading its record."""


def compare_holds(compare: Compare, view: View) -> bool:
    """Returns whether a comparison is true for every key in its range.

    A missing key has no value, so a VALUE comparison on it is false. Its revisions, version and lease are 0.
    """
    target = compare.target
    if not compare.range_end and target in INDEX_TARGETS:
        create, mod, version = view.key_metadata(compare.key) or (0, 0, 0)
        if target == Compare.VERSION:
            return _holds(compare.result, version, compare.version)
        if target == Compare.CREATE:
            return _holds(compare.result, create, compare.create_revision)
        return _holds(compare.result, mod, compare.mod_revision)
    records = read_records(view, compare.key, interval_end(compare.range_end, compare.key), target == Compare.VALUE)
    if not records:
        return _holds_without_keys(compare)
    return all(_compare_kv(compare, parse_record(record)) for record in records)


def range_compare_holds(compare: Compare, mvcc: Mvcc, budget: Budget) -> Generator[None, None, bool]:
    """Like `compare_holds`, for a range on the apply thread. It pauses, and reads records only to compare values."""
    end = interval_end(compare.range_end, compare.key)
    keys = mvcc.index.live.slice(compare.key, end, budget.slice_keys)
    if not keys:
        return _holds_without_keys(compare)
    entries, target, result, value = mvcc.index.entries, compare.target, compare.result, compare.value
    while keys:
        if target == Compare.VALUE:
            for key in keys:
                record = mvcc.record_of(entries[key])
                holds = _holds(result, parse_record(record).value, value)
                if budget.spend(1 + len(record) // BYTES_PER_KEY):
                    yield
                if not holds:
                    return False
        else:
            found, expected = _numbers(compare, [entries[key] for key in keys], mvcc)
            holds = all(_holds(result, number, expected) for number in found)
            if budget.spend(len(keys)):
                yield
            if not holds:
                return False
        keys = mvcc.index.live.slice(keys[-1] + b"\0", end, budget.slice_keys)
    return True


def _holds_without_keys(compare: Compare) -> bool:
    return compare.target != Compare.VALUE and _compare_kv(compare, KeyValue())


def _numbers(compare: Compare, entries: list[Entry], mvcc: Mvcc) -> tuple[set[int], int]:
    """Returns the numbers that `entries` have for the comparison's target, and the number to compare them with."""
    target = compare.target
    if target == Compare.VERSION:
        return {entry.version for entry in entries}, compare.version
    if target == Compare.CREATE:
        return {entry.create for entry in entries}, compare.create_revision
    if target == Compare.MOD:
        return {entry.main for entry in entries}, compare.mod_revision
    if target == Compare.LEASE:
        return {mvcc.leases.lease_of.get(entry.key, 0) for entry in entries}, compare.lease
    return {0}, 0


def _compare_kv(compare: Compare, kv: KeyValue) -> bool:
    target = compare.target
    if target == Compare.VALUE:
        return _holds(compare.result, kv.value, compare.value)
    if target == Compare.VERSION:
        return _holds(compare.result, kv.version, compare.version)
    if target == Compare.CREATE:
        return _holds(compare.result, kv.create_revision, compare.create_revision)
    if target == Compare.MOD:
        return _holds(compare.result, kv.mod_revision, compare.mod_revision)
    if target == Compare.LEASE:
        return _holds(compare.result, kv.lease, compare.lease)
    return _holds(compare.result, 0, 0)


def _holds(result: int, found: bytes | int, expected: bytes | int) -> bool:
    if result == Compare.EQUAL:
        return found == expected
    if result == Compare.NOT_EQUAL:
        return found != expected
    if isinstance(found, bytes) and isinstance(expected, bytes):
        return found > expected if result == Compare.GREATER else found < expected if result == Compare.LESS else True
    assert isinstance(found, int) and isinstance(expected, int)
    return found > expected if result == Compare.GREATER else found < expected if result == Compare.LESS else True
