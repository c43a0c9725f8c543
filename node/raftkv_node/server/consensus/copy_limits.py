"""Limits the stored values that puts with `ignore_value` copy. A request of a hundred bytes can write many megabytes.

Before a member proposes an entry, it looks up the sizes of these values. They count toward the size of the entry, and
a request that exceeds the database quota or the memory limit is rejected.

The values can grow before the entry is applied. The entry therefore starts with a `commands.COPY_LIMIT`, which all
members enforce identically, whatever their own quotas and memory limits are.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from raftkv_node.api.checked_txn import CheckedWrite
from raftkv_node.config.node_config import NodeConfig
from raftkv_node.server.consensus.quota import Quota
from raftkv_node.server.consensus.writes import Errors, Proposal, Writes
from raftkv_node.server.runtime.memory_limit import MemoryBudget
from raftkv_node.store import commands
from raftkv_node.store.auth.checks import decode_caller, may_put
from raftkv_node.store.errors import NO_SPACE, RESOURCE_EXHAUSTED, EtcdError
from raftkv_node.store.store import Store

MAX_GROWTH_BYTES: Final = 32 << 20
"""Amount by which the copies of an entry may exceed their size at the time of its proposal."""
COPIES_EXCEED_MEMORY: Final = EtcdError(
    RESOURCE_EXHAUSTED,
    "raftkv: the values that this request keeps with ignore_value do not fit in the member's memory limit; write fewer "
    "keys in one transaction, or raise the limit",
)


class CopyLimits:
    """Builds the proposals while queued writes may use `ignore_value`. Runs on the event loop thread."""

    def __init__(self, config: NodeConfig, store: Store, quota: Quota, writes: Writes) -> None:
        self._store = store
        self._quota = quota
        self._writes = writes
        self._max_request_bytes = config.max_request_bytes
        memory = MemoryBudget.for_limit(config.memory_limit)
        budget_bytes = memory.read_bytes // 2 if memory.limit_bytes else store.quota_bytes
        self._max_entry_bytes = max(budget_bytes, config.max_request_bytes)
        """The maximum that one entry copies. The backend holds and commits an entry as a whole (D13), which takes
        about five times its size together with the prefetched values and the previous entry."""

    def take(self, now: float, small: bool, fail: Callable[[Errors], None]) -> Proposal | None:
        """Like `Writes.take`, but first rejects the writes that copy too much. Returns None if it accepts no write."""
        writes = self._writes
        room_bytes = max(self._quota.copy_room_bytes - writes.copied_bytes_in_flight(), 0)
        requests = copied_bytes = entry_bytes = 0
        has_copies = False
        errors: Errors = []
        for call_id, payload, caller in writes.next_requests():
            copying = payload if isinstance(payload, CheckedWrite) and payload.copied_keys else None
            size_bytes = 0 if copying is None else max_copied_bytes(self._store, copying, caller)
            entry_bytes += len(payload)
            if (requests or errors) and entry_bytes > writes.limits.max_batch_bytes:
                break
            if copied_bytes + size_bytes > room_bytes:
                # The alarm lasts until this size fits, so a huge copy must not count for more than the largest put.
                self._quota.refused(min(size_bytes, self._max_request_bytes))
                errors.append((call_id, NO_SPACE))
            elif size_bytes > self._max_entry_bytes:
                errors.append((call_id, COPIES_EXCEED_MEMORY))
            elif requests and entry_bytes + size_bytes > writes.limits.max_batch_bytes:
                break
            else:
                requests += 1
                copied_bytes += size_bytes
                entry_bytes += size_bytes
                has_copies = has_copies or copying is not None
        if errors:
            writes.cancel({call_id for call_id, _ in errors})
            fail(errors)
        if not requests:
            return None
        proposal = writes.take(now, small, requests)
        proposal.copied_bytes = copied_bytes
        if has_copies:
            limit_bytes = min(room_bytes, self._max_entry_bytes, copied_bytes + MAX_GROWTH_BYTES)
            writes.prepend_copy_limit(
                proposal, commands.COPY_LIMIT_PAYLOAD.pack(limit_bytes, limit_bytes == room_bytes)
            )
        return proposal


def max_copied_bytes(store: Store, write: CheckedWrite, encoded_caller: bytes) -> int:
    """Returns the maximum size of a request's copies.

    Only keys that the caller may write count, because an error must reveal nothing about other keys.
    """
    index, accounts, caller = store.mvcc.index, store.accounts, decode_caller(encoded_caller)
    value_bytes = {
        key: size_bytes
        for key in write.copied_keys
        if (size_bytes := index.value_bytes(key)) and (not accounts.enabled or may_put(accounts, caller, key))
    }
    return sum(value_bytes.values()) if write.copies is None else write.copies.max_bytes(value_bytes)
