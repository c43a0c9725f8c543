"""Quotas per key prefix: their limits, their usage, and the check that rejects a write.

A quota limits the number of live keys under a prefix and their *live bytes*, which are the lengths of the keys plus the
lengths of their current values. History does not count. Prefixes may be nested, and a key counts toward every quota
whose prefix it has.

Limits change only through log commands and are stored in the backend. Usage is not stored. It is a function of the live
keys, so every member computes the same number: by counting when a quota is created or a store is opened, and afterwards
by adding each change that `Mvcc` reports. The index knows the length of every value, so none of this reads the disk.

A write is rejected only if it increases a quantity and leaves it above its limit. A prefix that is over its limit, for
example because the limit was lowered, therefore still accepts deletions and overwrites that are no larger.
"""

from __future__ import annotations

from typing import Final, final

from google.protobuf.message import DecodeError

from raftkv_node.pb import admin_pb2
from raftkv_node.store.backend.chunk import Chunk
from raftkv_node.store.backend.prefix_matcher import PrefixMatcher
from raftkv_node.store.backend.prefix_metrics import prefix_end
from raftkv_node.store.encoding import field
from raftkv_node.store.errors import FAILED_PRECONDITION, INVALID_ARGUMENT, RESOURCE_EXHAUSTED, EtcdError
from raftkv_node.store.mvcc.entry import Entry
from raftkv_node.store.mvcc.index import Index
from raftkv_node.util.key_text import key_text

MAX_QUOTAS: Final = 1000
MAX_PREFIX_BYTES: Final = 512
COUNTED_KEYS: Final = 250
"""Keys that are counted in one slice."""


def check_prefix(prefix: bytes) -> None:
    """Raises `EtcdError` if `prefix` cannot have a quota."""
    if not 0 < len(prefix) <= MAX_PREFIX_BYTES:
        raise EtcdError(
            INVALID_ARGUMENT,
            f"raftkv: the quota's prefix has {len(prefix)} bytes; use a prefix of 1 to {MAX_PREFIX_BYTES} bytes",
        )


def check_limits(limits: admin_pb2.Quota) -> None:
    """Raises `EtcdError` if `limits` is not a valid quota."""
    check_prefix(limits.prefix)
    if not (limits.max_bytes or limits.max_keys):
        raise EtcdError(
            INVALID_ARGUMENT,
            f'raftkv: the quota for prefix "{key_text(limits.prefix)}" has no limit; limit its bytes, its keys or both',
        )


def decode_quotas(stored: bytes) -> list[admin_pb2.Quota]:
    """Decodes the stored form of all quotas. Raises `ValueError` if it is malformed."""
    try:
        found = list(admin_pb2.StoredQuotas.FromString(stored).quotas)
        for limits in found:
            check_limits(limits)
    except (DecodeError, EtcdError) as error:
        raise ValueError(f"a quota is invalid: {error}") from error
    return found


@final
class Quota:
    """The limits and the usage of one prefix."""

    def __init__(self, limits: admin_pb2.Quota) -> None:
        self.limits: Final = limits
        self.prefix: Final[bytes] = limits.prefix
        self.max_bytes: Final[int] = limits.max_bytes
        self.max_keys: Final[int] = limits.max_keys
        self.stored: Final = field(b"\x0a", limits.SerializeToString(deterministic=True))
        """This quota as an element of `StoredQuotas`."""
        self.used_bytes = 0
        self.used_keys = 0
        self.rejected_total = 0
        """The number of writes that this quota has rejected since the store was opened."""
        self.parent: Quota | None = None
        """The quota with the longest other prefix that this prefix starts with."""
        self.uncounted_from: bytes | None = self.prefix
        """The key at which `Quotas.count_slice` continues, or None if the usage is complete."""
        self._prefix_text = ""

    def usage(self) -> admin_pb2.QuotaUsage:
        """Returns the limits and the usage as a message."""
        return admin_pb2.QuotaUsage(quota=self.limits, used_bytes=self.used_bytes, used_keys=self.used_keys)

    def allows(self, added_keys: int, added_bytes: int) -> bool:
        """Returns whether the usage may change by these amounts, which can be negative."""
        return self._allows_keys(added_keys) and (
            added_bytes <= 0 or not self.max_bytes or self.used_bytes + added_bytes <= self.max_bytes
        )

    def _allows_keys(self, added_keys: int) -> bool:
        return added_keys <= 0 or not self.max_keys or self.used_keys + added_keys <= self.max_keys

    def reject(self, added_keys: int) -> EtcdError:
        """Counts a write that `allows` has denied, and returns its error.

        The error omits the usage, because the quota may cover keys that the caller cannot read.
        """
        self.rejected_total += 1
        if not self._prefix_text:
            self._prefix_text = key_text(self.prefix)
        limit = f"{self.max_bytes} bytes" if self._allows_keys(added_keys) else f"{self.max_keys} keys"
        return EtcdError(
            RESOURCE_EXHAUSTED,
            f'raftkv: quota exceeded: prefix "{self._prefix_text}" is limited to {limit}; '
            "delete keys under it or raise the quota",
        )


@final
class Quotas:
    """All quotas of a store. Only the apply thread modifies them."""

    def __init__(self, index: Index) -> None:
        self.active = False
        """Whether any quota exists. Callers skip the accounting and the checks otherwise."""
        self.ordered: list[Quota] = []
        """The quotas in prefix order. The list is replaced and never modified, so any thread may read it."""
        self._index = index
        self._by_prefix: dict[bytes, Quota] = {}
        self._matcher = PrefixMatcher(())

    # Commands.

    def begin_set(self, payload: bytes) -> Quota:
        """Starts a QUOTA_SET command, without any effect yet. Raises `EtcdError` or `DecodeError` if it is invalid.

        Call `count_slice` until it returns True, and then `finish_set`. No key may change in between.
        """
        limits = admin_pb2.Quota.FromString(payload)
        limits.DiscardUnknownFields()
        check_limits(limits)
        quota, old = Quota(limits), self._by_prefix.get(limits.prefix)
        if old is not None:
            quota.used_bytes, quota.used_keys, quota.rejected_total = old.used_bytes, old.used_keys, old.rejected_total
            quota.uncounted_from = None
        elif len(self._by_prefix) >= MAX_QUOTAS:
            raise EtcdError(
                FAILED_PRECONDITION, f"raftkv: the cluster has the maximum of {MAX_QUOTAS} quotas; delete one first"
            )
        return quota

    def count_slice(self, quota: Quota) -> bool:
        """Adds up to `COUNTED_KEYS` existing keys to the usage of a new quota. Returns whether all are counted."""
        start, index = quota.uncounted_from, self._index
        if start is None:
            return True
        keys = index.live.slice(start, prefix_end(quota.prefix), COUNTED_KEYS + 1)
        quota.uncounted_from = keys.pop() if len(keys) > COUNTED_KEYS else None
        quota.used_keys += len(keys)
        for key in keys:
            quota.used_bytes += index.live_bytes(index.entries[key])
        return quota.uncounted_from is None

    def finish_set(self, quota: Quota, chunk: Chunk) -> bytes:
        """Puts a counted quota in force. Returns the encoded `QuotaUsage`."""
        assert quota.uncounted_from is None
        self._by_prefix[quota.prefix] = quota
        self._changed(chunk)
        return quota.usage().SerializeToString()

    def delete(self, payload: bytes, chunk: Chunk) -> bytes:
        """Applies a QUOTA_DELETE command. Returns the encoded response, or raises `DecodeError`."""
        deleted = self._by_prefix.pop(admin_pb2.DeleteQuotaRequest.FromString(payload).prefix, None) is not None
        if deleted:
            self._changed(chunk)
        return admin_pb2.DeleteQuotaResponse(deleted=deleted).SerializeToString()

    def restore(self, stored: bytes) -> None:
        """Loads the stored quotas with no usage. The caller must then pass each live key to `count_existing`.

        Raises `ValueError` if `stored` is malformed.
        """
        self._by_prefix = {limits.prefix: Quota(limits) for limits in decode_quotas(stored)}
        self._link()

    def _changed(self, chunk: Chunk) -> None:
        self._link()
        chunk.quotas = b"".join([quota.stored for quota in self.ordered])

    def _link(self) -> None:
        self._matcher = PrefixMatcher(self._by_prefix)
        ordered = [self._by_prefix[prefix] for prefix in self._matcher.all]
        for i, parent in enumerate(self._matcher.parent):
            ordered[i].parent = ordered[parent] if parent >= 0 else None
        self.ordered, self.active = ordered, bool(ordered)

    # Accounting. A change must be reported before the index changes.

    def count_put(self, key: bytes, value_bytes: int) -> None:
        """Accounts for a put, whatever the limits are."""
        quota = self._innermost(key)
        if quota is not None:
            added_keys, added_bytes = self._growth(key, value_bytes)
            _add(quota, added_keys, added_bytes)

    def count_delete(self, key: bytes) -> None:
        """Accounts for the deletion of a key, which need not exist."""
        quota, entry = self._innermost(key), self._index.entries.get(key)
        if quota is not None and entry is not None and entry.version:
            _add(quota, -1, -self._index.live_bytes(entry))

    def count_existing(self, entry: Entry) -> None:
        """Accounts for a live key that was loaded from the backend."""
        _add(self._innermost(entry.key), 1, self._index.live_bytes(entry))

    def _innermost(self, key: bytes) -> Quota | None:
        i = self._matcher.longest(key)
        return self.ordered[i] if i >= 0 else None

    def _growth(self, key: bytes, value_bytes: int) -> tuple[int, int]:
        """Returns the keys and bytes that a put would add."""
        entry = self._index.entries.get(key)
        if entry is None or not entry.version:
            return 1, len(key) + value_bytes
        return 0, len(key) + value_bytes - self._index.live_bytes(entry)

    # Checks. If a write exceeds several quotas, the error names the one whose prefix sorts last.

    def check_put(self, key: bytes, value_bytes: int) -> None:
        """Raises `EtcdError` if a put would exceed a quota."""
        quota = self._innermost(key)
        if quota is None:
            return
        added_keys, added_bytes = self._growth(key, value_bytes)
        while quota is not None:
            if not quota.allows(added_keys, added_bytes):
                raise quota.reject(added_keys)
            quota = quota.parent

    def growth_by_quota(self, written: dict[bytes, int]) -> list[tuple[Quota, int, int]]:
        """Returns the keys and bytes that these puts would add to each quota, in the order of the checks.

        `written` maps each key to the length of its new value.
        """
        growth: dict[bytes, tuple[int, int]] = {}
        for key, value_bytes in written.items():
            added_keys, added_bytes = self._growth(key, value_bytes)
            quota = self._innermost(key)
            while quota is not None:
                keys_so_far, bytes_so_far = growth.get(quota.prefix, (0, 0))
                growth[quota.prefix] = (keys_so_far + added_keys, bytes_so_far + added_bytes)
                quota = quota.parent
        return [(self._by_prefix[prefix], added[0], added[1]) for prefix, added in sorted(growth.items(), reverse=True)]


def _add(quota: Quota | None, added_keys: int, added_bytes: int) -> None:
    """Changes the usage of `quota` and of all quotas that enclose it."""
    while quota is not None:
        quota.used_keys += added_keys
        quota.used_bytes += added_bytes
        quota = quota.parent
