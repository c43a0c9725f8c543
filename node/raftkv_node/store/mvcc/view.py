"""The read interface that transactions and their comparisons use."""

from __future__ import annotations

from typing import Protocol


class View(Protocol):
    """A readable view of the key space at one revision."""

    @property
    def read_revision(self) -> int:
        """The revision that is read by default and reported in response headers."""
        ...

    def rows(self, key: bytes, end: bytes | None, revision: int, limit: int) -> tuple[list[bytes], int]:
        """Returns up to `limit` records (0 means all) of [key, end) at `revision`, and the range's total key count."""
        ...

    def count(self, key: bytes, end: bytes | None, revision: int) -> int:
        """Returns the number of keys in [key, end) at `revision`."""
        ...

    def numbers(self, key: bytes) -> tuple[int, int, int] | None:
        """Returns (create revision, mod revision, version) of `key` at `read_revision`, or None if it is absent."""
        ...
