"""The file operations through which the log changes the disk, and checksummed documents built on them.

No other module in this package writes, syncs, renames or unlinks files directly. This makes the order of operations,
which rules D3, D6, D8 and D9 prescribe, observable in one place. It also lets tests run the production code on a disk
model that loses unsynced changes.
"""

from __future__ import annotations

import contextlib
import errno
import json
import os
import stat
from collections.abc import Iterable
from itertools import chain
from pathlib import Path
from typing import Any

from raftkv_node._engine import crc32c, pwrite_pages
from raftkv_node.adr.directory_guard import record_rename, require_directory
from raftkv_node.adr.errors import Newer
from raftkv_node.adr.free_space import usage_of

FILE_MODE = 0o600
DIRECTORY_MODE = 0o700
ZERO_CHUNK_BYTES = 1 << 20

#: Errors after which a write can be retried, because nothing was acknowledged and the data is still in memory.
RETRIED_ERRORS = frozenset({errno.ENOSPC, errno.EDQUOT})


class SyncFailed(OSError):
    """A sync failed, and the kernel may have dropped the dirty pages. The sync is never retried on that file (D15)."""


class DirectorySyncFailed(SyncFailed):
    """A directory sync failed, so it is unknown which directory entries are durable.

    The error is fatal for the log, because there is no other directory to switch to.
    """


def may_retry(error: OSError) -> bool:
    """Returns whether the failed operation is safe to retry: it ran out of space, and it was not a sync."""
    return error.errno in RETRIED_ERRORS and not isinstance(error, SyncFailed)


class PagedBytes(bytes):
    """Data that `Files.pwrite` writes page by page, because many small writes will overwrite it.

    Linux may cache one large write in one large folio. Each small write would then count as a write of that whole folio
    in ``/proc/PID/io``.
    """


class Files:
    """File operations, implemented with system calls. File handles are file descriptors."""

    def create(self, path: Path) -> int:
        """Creates an empty file and opens it for reading and writing. Raises FileExistsError if it exists."""
        require_directory(path)
        return os.open(path, os.O_RDWR | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC | os.O_NOFOLLOW, FILE_MODE)

    def open(self, path: Path) -> int:
        """Opens an existing file for reading and writing."""
        return os.open(path, os.O_RDWR | os.O_CLOEXEC | os.O_NOFOLLOW)

    def pwrite(self, fd: int, data: bytes | memoryview, offset: int) -> None:
        """Writes all of `data` at `offset`."""
        if isinstance(data, PagedBytes):
            pwrite_pages(fd, data, offset)
            return
        view = memoryview(data)
        while view:
            written = os.pwrite(fd, view, offset)
            view, offset = view[written:], offset + written

    def truncate(self, fd: int, size_bytes: int) -> None:
        os.ftruncate(fd, size_bytes)

    def fsync(self, fd: int) -> None:
        """Calls fsync. Raises `SyncFailed` on error, after which the file's contents on disk are unknown."""
        try:
            os.fsync(fd)
        except OSError as error:
            raise SyncFailed(error.errno, error.strerror) from error

    def fdatasync(self, fd: int) -> None:
        """Calls fdatasync. Raises `SyncFailed` on error, after which the file's contents on disk are unknown."""
        try:
            os.fdatasync(fd)
        except OSError as error:
            raise SyncFailed(error.errno, error.strerror) from error

    def uncache(self, fd: int, size_bytes: int) -> None:
        """Advises the kernel to drop the file's first `size_bytes` from the page cache. The file is not changed."""
        with contextlib.suppress(OSError, AttributeError):  # not every platform supports the call
            os.posix_fadvise(fd, 0, size_bytes, os.POSIX_FADV_DONTNEED)

    def close(self, fd: int) -> None:
        os.close(fd)

    def rename(self, source: Path, target: Path) -> None:
        source.rename(target)
        record_rename(target)

    def unlink(self, path: Path) -> None:
        require_directory(path)
        path.unlink()

    def mkdir(self, path: Path) -> None:
        require_directory(path)
        path.mkdir(mode=DIRECTORY_MODE)

    def free_bytes(self, path: Path) -> int:
        """Returns the space that this process may use on the file system that holds `path`."""
        return usage_of(path).free_bytes

    def sync_folder(self, path: Path) -> None:
        """Makes a directory's entries durable. Raises `DirectorySyncFailed` if the sync fails."""
        fd = os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
        try:
            os.fsync(fd)
        except OSError as error:
            raise DirectorySyncFailed(error.errno, error.strerror, str(path)) from error
        finally:
            os.close(fd)


def sync_file(files: Files, path: Path) -> None:
    """Makes the contents of an existing file durable."""
    fd = files.open(path)
    try:
        files.fsync(fd)
    finally:
        files.close(fd)


def create_zeroed(files: Files, path: Path, size_bytes: int) -> None:
    """Creates a file filled with zeros, then syncs the file and its directory.

    Every block is written, so that no later write to the file can run out of space.
    """
    fd = files.create(path)
    try:
        zeros = bytes(min(size_bytes, ZERO_CHUNK_BYTES))
        for offset in range(0, size_bytes, ZERO_CHUNK_BYTES):
            files.pwrite(fd, memoryview(zeros)[: size_bytes - offset], offset)
        files.fsync(fd)
    except OSError:
        with contextlib.suppress(OSError):
            files.unlink(path)
        raise
    finally:
        files.close(fd)
    files.sync_folder(path.parent)


def is_directory(path: Path) -> bool:
    """Returns whether `path` is an existing directory.

    Raises OSError if that cannot be determined. `Path.is_dir` in newer Python versions would return False instead.
    """
    try:
        return stat.S_ISDIR(path.stat().st_mode)
    except (FileNotFoundError, NotADirectoryError):
        return False


def make_directory(files: Files, path: Path) -> None:
    """Durably creates a directory, unless it exists. Its parent must exist.

    The parent is synced in either case, because a killed process may have created the directory without syncing.
    """
    if not path.is_dir():
        # Another member of the same cluster may create the cluster's directory concurrently.
        with contextlib.suppress(FileExistsError):
            files.mkdir(path)
    files.sync_folder(path.parent)


def replace_file(files: Files, path: Path, data: bytes, rest: Iterable[bytes] = ()) -> None:
    """Replaces a file atomically and durably: writes and syncs a temporary file, renames it, syncs the directory.

    The new contents are `data`, followed by the chunks in `rest`.
    """
    temporary = path.with_name(path.name + ".tmp")
    with contextlib.suppress(FileNotFoundError):
        files.unlink(temporary)
    fd = files.create(temporary)
    try:
        offset = 0
        for chunk in chain([data], rest):
            files.pwrite(fd, chunk, offset)
            offset += len(chunk)
        files.fsync(fd)
    finally:
        files.close(fd)
    files.rename(temporary, path)
    files.sync_folder(path.parent)


def encode_document(document: dict[str, Any]) -> bytes:
    """Encodes a document as one line of JSON, followed by a line with its CRC32C."""
    body = json.dumps(document, sort_keys=True, ensure_ascii=True).encode() + b"\n"
    return body + f"crc32c {crc32c(body):08x}\n".encode()


def decode_document(data: bytes) -> dict[str, Any]:
    """Decodes a checksummed JSON document. Raises ValueError if it is damaged or incomplete."""
    body, newline, check = data.partition(b"\n")
    body += newline
    if check != f"crc32c {crc32c(body):08x}\n".encode():
        raise ValueError("the checksum does not match")
    document = json.loads(body)
    if not isinstance(document, dict):
        raise ValueError("the content is not a JSON object")
    return document


def check_format(path: Path, document: dict[str, Any], newest: int) -> None:
    """Checks that the document read from `path` has a format version from 1 to `newest`.

    Raises `Newer` if a newer release wrote it, and ValueError if the version is invalid. Readers ignore unknown fields,
    so a field that must not be ignored requires a new format version.
    """
    found = document.get("format")
    if not isinstance(found, int) or found < 1:
        raise ValueError(f"invalid format version {found!r}")
    if found > newest:
        raise Newer(path, f"format {found}", *(str(document.get(name, "")) for name in ("release", "oldest_release")))


def write_document(files: Files, path: Path, document: dict[str, Any]) -> None:
    """Replaces the checksummed document at `path`, atomically and durably."""
    replace_file(files, path, encode_document(document))


def read_document(path: Path) -> dict[str, Any] | None:
    """Returns the checksummed document at `path`, or None if the file is missing. Raises ValueError if it is
    damaged."""
    try:
        data = path.read_bytes()
    except FileNotFoundError:
        return None
    return decode_document(data)
