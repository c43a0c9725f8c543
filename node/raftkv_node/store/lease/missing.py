"""The rule for keys that name a lease which does not exist (E8). etcd tolerates such keys."""

from __future__ import annotations

from collections.abc import Container, Iterable, Iterator, Mapping
from itertools import islice
from typing import Final

from raftkv_node.store.encoding import MASK64, is_tombstone, record_key, record_lease
from raftkv_node.store.mvcc.state import Mvcc
from raftkv_node.util.key_text import key_text

MISSING_LEASE_SECONDS: Final = 3600
"""The TTL with which a missing lease is granted again. It gives an administrator time to save the keys."""
MAX_NAMED_KEYS: Final = 100


def regrant_message(lease: int) -> str:
    return f"its lease {lease & MASK64:x} is missing, and is granted again with a TTL of {MISSING_LEASE_SECONDS} s"


def regrant_warnings(lease_of: Mapping[bytes, int]) -> Iterator[str]:
    """Yields the lines that name the keys whose leases are granted again."""
    for key, lease in islice(lease_of.items(), MAX_NAMED_KEYS):
        yield f"warning: key {key_text(key)}: {regrant_message(lease)}. To keep the key, put it without a lease"
    if len(lease_of) > MAX_NAMED_KEYS:
        yield (
            f"warning: the same applies to {len(lease_of) - MAX_NAMED_KEYS} more keys. "
            "List them with etcdctl lease list and etcdctl lease timetolive --keys"
        )


class MissingLeases:
    """Finds the current keys whose lease is not among the `granted` ones, while their records are copied."""

    def __init__(self, granted: Container[int]) -> None:
        self._granted = granted
        self.lease_of: dict[bytes, int] = {}

    def scan(self, records: Iterable[tuple[bytes, bytes]]) -> Iterator[tuple[bytes, bytes]]:
        """Yields `records`, which must be in revision order. `lease_of` is complete afterwards."""
        for rid, data in records:
            lease = 0 if is_tombstone(rid) else record_lease(data)
            if lease and lease not in self._granted:
                self.lease_of[record_key(data)] = lease
            elif self.lease_of:
                self.lease_of.pop(record_key(data), None)
            yield rid, data

    @property
    def ttls(self) -> dict[int, int]:
        """The leases to grant again, with their TTLs."""
        return dict.fromkeys(self.lease_of.values(), MISSING_LEASE_SECONDS)


def orphaned_keys(mvcc: Mvcc, lease: int) -> list[bytes]:
    """Returns the keys that named this missing lease when the store was opened, and have not changed since."""
    entries, revisions = mvcc.index.entries, mvcc.leases.orphans.get(lease, {})
    return [key for key, main in revisions.items() if key in entries and entries[key].main == main]
