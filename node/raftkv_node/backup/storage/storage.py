"""What every kind of storage can do."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Iterator
from io import BytesIO
from typing import BinaryIO, NamedTuple

from raftkv_node.adr.errors import EXIT_UNUSABLE


class StorageError(Exception):
    """A place cannot be used. The text is one sentence that says what to change."""

    exit_code = EXIT_UNUSABLE


class NotStored(StorageError):
    """There is nothing of that name."""


class Stored(NamedTuple):
    """One stored file."""

    name: str
    size_bytes: int
    changed: float
    """When it was written, in Unix seconds by the storage's clock."""


class Storage(ABC):
    """Files by name; `/` in a name is as in a path. Each call is tried again where that may help, for a bounded time,
    and raises `StorageError` in the end. For any thread."""

    place: str
    """As people name it."""

    @abstractmethod
    def put(self, name: str, source: BinaryIO, expected_bytes: int = 0) -> None:
        """Stores all that `source` still has, in place of an older file of that name. Other readers find that one, or
        none, until the new one is whole. `expected_bytes` is an estimate of the size, which object stores require for
        files of many gigabytes."""

    @abstractmethod
    def get(self, name: str, target: BinaryIO) -> None:
        """Writes a stored file to `target`. `NotStored`; after another error part of it may be written."""

    @abstractmethod
    def find(self, name: str) -> Stored | None:
        """Returns a file's size and time, or `None` if the file does not exist."""

    @abstractmethod
    def list(self, prefix: str = "") -> Iterator[Stored]:
        """Whole files whose names begin with `prefix`, in the order of their names (byte by byte)."""

    @abstractmethod
    def delete(self, name: str) -> None:
        """Removes a file, if it is there."""

    @abstractmethod
    def clear(self, older_than_seconds: float) -> None:
        """Removes what uploads have left that were cut off, once nobody can be at them any more."""

    def put_bytes(self, name: str, data: bytes) -> None:
        """`put` for what is small."""
        self.put(name, BytesIO(data))

    def get_bytes(self, name: str) -> bytes:
        """`get` for what is small."""
        target = BytesIO()
        self.get(name, target)
        return target.getvalue()
