"""Backup storage in a local directory. Each file is written under a temporary name, synced, and renamed."""

from __future__ import annotations

import os
import shutil
import stat
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from time import time
from typing import BinaryIO

from raftkv_node.adr.files import Files
from raftkv_node.adr.os_errors import describe_error
from raftkv_node.backup.errors import writing_to
from raftkv_node.backup.storage.storage import Denied, NotStored, Storage, StorageError, Stored
from raftkv_node.util.scratch import scratch_directory

_UNFINISHED = ".unfinished-"
"""Name prefix of files that are still being written. Listings omit them."""
_FILES = Files()


class DirectoryStorage(Storage):
    """A `Storage` in a local directory. Files are replaced atomically and durably."""

    def __init__(self, directory: Path) -> None:
        """Does not create the directory. The first `put` creates it."""
        self.directory = directory
        self.place = str(directory)

    def put(self, name: str, source: BinaryIO, expected_bytes: int = 0) -> None:
        path = self._path(name)
        with _converted_errors(path):
            make_folder(path.parent)
            fd, partial = tempfile.mkstemp(prefix=_UNFINISHED, dir=path.parent)
            try:
                with os.fdopen(fd, "wb") as target:
                    shutil.copyfileobj(source, target, 1 << 20)
                    target.flush()
                    _FILES.fsync(target.fileno())
                _FILES.rename(Path(partial), path)
            except BaseException:
                Path(partial).unlink(missing_ok=True)
                raise
            _FILES.sync_folder(path.parent)

    @contextmanager
    def staged(self, name: str) -> Iterator[Path]:
        """Stages the file next to its destination, so that it needs no space in `TMPDIR` and is not copied."""
        path = self._path(name)
        if path.exists() and not path.is_file():
            raise StorageError(f"{path} is a directory or a device; specify the name of a file")
        make_folder(path.parent)
        with scratch_directory("save", path.parent) as directory:
            part = directory / f"{_UNFINISHED}snapshot"
            yield part
            with writing_to(path), part.open("rb") as file:
                _FILES.fsync(file.fileno())
            _FILES.rename(part, path)
        _FILES.sync_folder(path.parent)

    def get(self, name: str, target: BinaryIO) -> None:
        path = self._path(name)
        with _converted_errors(path), path.open("rb") as source:
            shutil.copyfileobj(source, target, 1 << 20)

    def find(self, name: str) -> Stored | None:
        path = self._path(name)
        with suppress(NotStored), _converted_errors(path):
            found = path.stat()
            return Stored(name, found.st_size, found.st_mtime)
        return None

    def list(self, prefix: str = "") -> Iterator[Stored]:
        with _converted_errors(self.directory):
            found = sorted(_walk(self.directory, "", prefix), key=lambda file: file.name.encode())
        yield from found

    def children(self) -> Iterator[Stored]:
        with _converted_errors(self.directory):
            found = list(_children(self.directory))
        yield from found

    def delete(self, name: str) -> None:
        path = self._path(name)
        with _converted_errors(path):
            path.unlink(missing_ok=True)
            if path.parent.is_dir():
                _FILES.sync_folder(path.parent)

    def clear(self, older_than_seconds: float) -> None:
        with _converted_errors(self.directory):
            for path in self.directory.rglob(f"{_UNFINISHED}*"):
                with suppress(FileNotFoundError):
                    if time() - path.stat().st_mtime >= older_than_seconds:
                        path.unlink()

    def _path(self, name: str) -> Path:
        if not name or any(part in ("", ".", "..") or part.startswith(_UNFINISHED) for part in name.split("/")):
            raise StorageError(f"{name!r} is not a valid file name in {self.place}")
        return self.directory / name


def _walk(directory: Path, before: str, prefix: str) -> Iterator[Stored]:
    """Recursively yields the files under `directory` whose names start with `prefix`.

    `before` is prepended to each name.
    """
    for child in _children(directory):
        name = before + child.name
        if not name.endswith("/"):
            if name.startswith(prefix):
                yield child._replace(name=name)
        elif name.startswith(prefix) or prefix.startswith(name):
            yield from _walk(directory / child.name, name, prefix)


def _children(directory: Path) -> Iterator[Stored]:
    """Yields a directory's complete files and its subdirectories, except those deleted during the listing."""
    try:
        entries = list(os.scandir(directory))
    except FileNotFoundError:
        return
    for entry in entries:
        if entry.name.startswith(_UNFINISHED) or (entry.name.startswith("raftkv-save-") and entry.is_dir()):
            continue
        try:
            found = entry.stat()
        except FileNotFoundError:
            continue
        if stat.S_ISDIR(found.st_mode):
            yield Stored(f"{entry.name}/", 0, 0.0)
        elif stat.S_ISREG(found.st_mode):
            yield Stored(entry.name, found.st_size, found.st_mtime)


def make_folder(folder: Path) -> None:
    """Durably creates a directory and its missing parents."""
    missing = [path for path in (folder, *folder.parents) if not path.exists()]
    for path in reversed(missing):
        path.mkdir(mode=0o700, exist_ok=True)
        _FILES.sync_folder(path.parent)


@contextmanager
def _converted_errors(path: Path) -> Iterator[None]:
    """Converts file system errors into `NotStored` or a `StorageError` with a readable message."""
    try:
        yield
    except FileNotFoundError as error:
        raise NotStored(f"{path} does not exist") from error
    except OSError as error:
        kind = Denied if isinstance(error, PermissionError) else StorageError
        raise kind(f"{path} cannot be used: {describe_error(error)}") from error
