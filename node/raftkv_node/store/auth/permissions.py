"""The effective permissions of one user, combined from all of the user's roles."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final, final

from raftkv_node.pb import auth_pb2
from raftkv_node.store.interval_set import Interval, IntervalSet
from raftkv_node.store.ranges import interval_end

_READ: Final = auth_pb2.Permission.READ
_WRITE: Final = auth_pb2.Permission.WRITE


@final
class UserPermissions:
    """The key ranges that one user may read and write. It is immutable, and is replaced when the roles change."""

    __slots__ = ("is_root", "reads", "writes")

    def __init__(self, is_root: bool, granted: Iterable[auth_pb2.Permission]) -> None:
        self.is_root: Final = is_root
        """Whether the user has the `root` role."""
        reads: list[Interval] = []
        writes: list[Interval] = []
        for permission in granted:
            interval = (permission.key, interval_end(permission.range_end, permission.key))
            if permission.permType != _WRITE:
                reads.append(interval)
            if permission.permType != _READ:
                writes.append(interval)
        self.reads: Final = IntervalSet(reads)
        self.writes: Final = IntervalSet(writes)

    def may_read(self, key: bytes, range_end: bytes) -> bool:
        """Returns whether the user may read every key in a range, given as etcd's `key` and `range_end`."""
        return self.is_root or _covers(self.reads, key, range_end)

    def may_watch(self, key: bytes, end: bytes | None) -> bool:
        """Returns whether the user may read every key in [key, end). An end of None is unbounded."""
        return self.is_root or self.reads.covers(key, end)

    def may_write(self, key: bytes, range_end: bytes) -> bool:
        """Returns whether the user may write every key in a range, given as etcd's `key` and `range_end`."""
        return self.is_root or _covers(self.writes, key, range_end)


def _covers(allowed: IntervalSet, key: bytes, range_end: bytes) -> bool:
    return allowed.covers(key, interval_end(range_end, key)) if range_end else key in allowed
