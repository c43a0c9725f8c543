"""Texts that name a place, and files on their way there and back."""

from __future__ import annotations

import os
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from urllib.parse import parse_qsl, urlsplit

from raftkv_node.config import EXIT_USAGE

from .folder import FolderStorage
from .storage import Storage, StorageError

S3 = "s3://"


class WrongPlace(StorageError):
    """A text names no place."""

    exit_code = EXIT_USAGE


def is_remote(place: str) -> bool:
    """Whether a place is no path of this host."""
    return place.startswith(S3)


def open_storage(place: str) -> Storage:
    """The storage of a folder, or of ``s3://BUCKET/PREFIX?OPTION=VALUE&...`` (docs/reference/storage.md).

    Nothing is connected yet. `StorageError`: the text names no place, or what it needs is not installed.
    """
    if is_remote(place):
        from .s3 import S3Storage, options

        parts = urlsplit(place)
        if "@" in place:  # the text is shown in messages and by `ps`
            raise WrongPlace(
                "a place names no credentials: they are found as by AWS's own tools, AWS_ACCESS_KEY_ID say"
            )
        try:
            chosen = options(dict(parse_qsl(parts.query, keep_blank_values=True, strict_parsing=bool(parts.query))))
        except ValueError as error:
            raise WrongPlace(f"{place}: {error}") from error
        if not parts.netloc or parts.fragment:
            raise WrongPlace(f"{place} is not s3://BUCKET/PREFIX?OPTION=VALUE")
        return S3Storage(parts.netloc, parts.path.strip("/"), chosen)
    if "://" in place and not place.startswith("file://"):
        raise WrongPlace(f"{place}: backups go to a folder or to s3://BUCKET/PREFIX")
    return FolderStorage(_local(place))


def _local(place: str) -> Path:
    path = Path(place.removeprefix("file://"))
    if not place.removeprefix("file://"):
        raise WrongPlace(f"{place!r} names no file or folder")
    return path


def split_file(place: str) -> tuple[str, str]:
    """The place of a file's folder, and the file's name in it."""
    if is_remote(place):
        path, mark, query = place.partition("?")
        folder, slash, name = path[len(S3) :].rpartition("/")
        if not slash or not name:
            raise WrongPlace(f"{place} names no file: s3://BUCKET/PATH/FILE")
        return f"{S3}{folder}{mark}{query}", name
    local = _local(place)
    if local.name in ("", ".."):
        raise WrongPlace(f"{place} names no file")
    return str(local.parent), local.name


def check_file(place: str) -> None:
    """`StorageError`: nothing could be stored there, as far as the text tells."""
    open_storage(split_file(place)[0])


def upload(path: Path, place: str) -> None:
    """Stores a local file as `place`. `StorageError`: and then nothing new is there."""
    folder, name = split_file(place)
    storage = open_storage(folder)
    try:
        source = path.open("rb")
    except OSError as error:
        raise StorageError(f"{path} cannot be read: {error.strerror}") from error
    with source:
        storage.put(name, source, os.fstat(source.fileno()).st_size)


def remove(place: str) -> None:
    """Removes the file at `place`, if it is there. `StorageError`."""
    folder, name = split_file(place)
    open_storage(folder).delete(name)


@contextmanager
def downloaded(place: str, scratch: Path | None = None) -> Iterator[Path]:
    """The file at `place` as a local one: itself where it is one, else a copy in a folder of its own below `scratch`
    (by default the system's), which goes in the end. `StorageError`; `NotStored`."""
    if not is_remote(place):
        yield _local(place)
        return
    folder, name = split_file(place)
    storage = open_storage(folder)
    with tempfile.TemporaryDirectory(prefix="raftkv-", dir=scratch) as own:
        path = Path(own) / name
        with path.open("wb") as target:
            storage.get(name, target)
        yield path
