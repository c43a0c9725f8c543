"""Enforces `commands.COPY_LIMIT`. The limit is part of the entry, so every member rejects the same requests."""

from __future__ import annotations

from raftkv_node.store.commands import COPY_LIMIT_PAYLOAD
from raftkv_node.store.errors import MALFORMED_REQUEST, NO_SPACE, TOO_MANY_REQUESTS


class CopyLimit:
    """The size of the values that the rest of one entry may copy with `ignore_value`. Other entries are not limited."""

    def __init__(self) -> None:
        self._index = 0
        self._remaining_bytes = 0
        self._is_quota = False

    def set(self, index: int, payload: bytes) -> None:
        """Applies the command in entry `index`. Raises `EtcdError` if it is malformed."""
        if len(payload) != COPY_LIMIT_PAYLOAD.size:
            raise MALFORMED_REQUEST.fresh()
        self._index = index
        self._remaining_bytes, self._is_quota = COPY_LIMIT_PAYLOAD.unpack(payload)

    def spend(self, index: int, size_bytes: int) -> None:
        """Counts the copies of a request in entry `index`, or raises `EtcdError` if they exceed the limit."""
        if index == self._index:
            if size_bytes > self._remaining_bytes:
                raise (NO_SPACE if self._is_quota else TOO_MANY_REQUESTS).fresh()
            self._remaining_bytes -= size_bytes
