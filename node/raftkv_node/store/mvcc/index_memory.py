"""Estimates the memory of the index and the leases from counters, in constant time.

The estimate depends only on the replicated state, so it is the same on all members. Unlike resident memory, it falls
when keys are deleted and compacted.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from raftkv_node import compiled
from raftkv_node.store.backend.commit_queue import MIN_RECORD_BYTES
from raftkv_node.store.mvcc.state import Mvcc

_IS_COMPILED: Final = compiled("raftkv_node.store.mvcc.entry")
"""An interpreted entry is larger, and keeps its numbers in separate objects."""
KEY_BYTES: Final = 185 if _IS_COMPILED else 250
"""A key's entry, the header of its name, and its slots in the table and in the sorted set."""
RESERVE_BYTES: Final = 64 if _IS_COMPILED else 96
"""Memory that a live key may need at any time. Its deletion adds a version, and a growing table exists twice."""
LEASE_BYTES: Final = 450
"""A lease, including the deadline that a member adds when it becomes the leader."""
ATTACHED_KEY_BYTES: Final = 150
KEY_COPIES: Final = 2
"""The commit queue and LMDB's transaction each hold a deleted key."""


class IndexMemory(NamedTuple):
    """The estimated memory of one state."""

    used_bytes: int
    history_bytes: int
    """The part of `used_bytes` that compactions can free: older versions and deleted keys."""
    reserve_bytes: int


class IndexTooLarge(Exception):
    """The index of a backend needs more memory than it was given."""


def deletion_bytes(keys: int, key_bytes: int) -> int:
    """Returns the memory that one entry needs to delete keys whose total length is `key_bytes`."""
    return MIN_RECORD_BYTES * keys + KEY_COPIES * key_bytes


def estimate(mvcc: Mvcc) -> IndexMemory:
    """Returns the estimate. Any thread may call it, because it reads only single numbers."""
    index, leases = mvcc.index, mvcc.leases
    keys = len(index.entries)
    lease_bytes = LEASE_BYTES * len(leases.ttls) + ATTACHED_KEY_BYTES * len(leases.lease_of)
    # An expiry cannot be rejected, so the memory for the deletion of a large lease is reserved while it grows.
    expiry_bytes = deletion_bytes(leases.surplus_keys, leases.surplus_keys * index.key_bytes // max(keys, 1))
    return IndexMemory(
        used_bytes=KEY_BYTES * keys + index.key_bytes + index.older_version_bytes + lease_bytes,
        history_bytes=KEY_BYTES * index.deleted_keys + index.deleted_key_bytes + index.older_version_bytes,
        reserve_bytes=RESERVE_BYTES * (keys - index.deleted_keys) + expiry_bytes,
    )
