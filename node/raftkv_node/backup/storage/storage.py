"""The interface that every kind of backup storage implements."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Iterator
from contextlib import contextmanager
from io import BytesIO
from pathlib import Path
from typing import BinaryIO, NamedTuple

from raftkv_node.adr.errors import EXIT_UNUSABLE
from raftkv_node.util.scratch import scratch_directory


class StorageError(Exception):
    """A storage location cannot be used. The message is one sentence that includes the remedy."""

    exit_code = EXIT_UNUSABLE


class NotStored(StorageError):
    """No file with the requested name exists."""


class Deleted(NotStored):
    """A file was deleted from a versioned bucket, which may still hold it."""


class Denied(StorageError):
    """The storage forbids a request, because of the caller's permissions or a retention lock."""


class Stored(NamedTuple):
    """The metadata of a stored file."""

    name: str
    size_bytes: int
    changed: float
    """The modification time, in Unix seconds according to the storage's clock."""


class Storage(ABC):
    """A thread-safe store of named files. A `/` in a name separates directories, as in a path.

    Each call retries transient errors for a bounded time, and then raises `StorageError`.
    """

    place: str
    """The location as it is shown to users."""

    @abstractmethod
    def put(self, name: str, source: BinaryIO, expected_bytes: int = 0) -> None:
        """Stores the rest of `source` as `name`, and replaces any existing file of that name.

        Readers see the old file, or none, until the new file is complete. `expected_bytes` is an estimate of the size,
        which object stores require for files of many gigabytes.
        """

    @abstractmethod
    def get(self, name: str, target: BinaryIO) -> None:
        """Writes a stored file to `target`. Raises `NotStored` if it is missing. Other errors may leave a partial
        copy."""

    @abstractmethod
    def find(self, name: str) -> Stored | None:
        """Returns a file's size and time, or `None` if the file does not exist."""

    @abstractmethod
    def list(self, prefix: str = "") -> Iterator[Stored]:
        """Yields the complete files whose names start with `prefix`, sorted bytewise by name."""

    @abstractmethod
    def children(self) -> Iterator[Stored]:
        """Yields the files and subdirectories at the top level. A subdirectory's name ends in `/`."""

    @abstractmethod
    def delete(self, name: str) -> None:
        """Deletes a file if it exists."""

    @abstractmethod
    def clear(self, older_than_seconds: float) -> None:
        """Deletes the remains of interrupted uploads that are older than `older_than_seconds`, and so no longer
        active."""

    @contextmanager
    def staged(self, name: str) -> Iterator[Path]:
        """Yields a local path at which to write and check a file, and stores it as `name` unless the block raises."""
        with scratch_directory("save") as directory:
            path = directory / "snapshot.db"
            yield path
            with path.open("rb") as source:
                self.put(name, source, path.stat().st_size)

    def put_bytes(self, name: str, data: bytes) -> None:
        """Stores `data` as the file `name`. Intended for small files."""
        self.put(name, BytesIO(data))

    def get_bytes(self, name: str) -> bytes:
        """Returns the contents of the file `name`. Intended for small files."""
        target = BytesIO()
        self.get(name, target)
        return target.getvalue()
