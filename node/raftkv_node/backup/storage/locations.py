"""Parses storage locations (paths and S3 URLs), and uploads, downloads and deletes single files."""

from __future__ import annotations

import os
import re
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from urllib.parse import parse_qsl, urlsplit

from raftkv_node.backup.errors import writing_to
from raftkv_node.backup.storage.directory import DirectoryStorage
from raftkv_node.backup.storage.storage import Storage, StorageError
from raftkv_node.config.errors import EXIT_USAGE
from raftkv_node.util.scratch import scratch_directory

S3 = "s3://"


class InvalidLocation(StorageError):
    """A string is not a valid storage location."""

    exit_code = EXIT_USAGE


def is_remote(place: str) -> bool:
    """Returns whether the location is an S3 URL rather than a local path.

    Raises `InvalidLocation` for credentials in the URL, which would appear in messages and in `ps`.
    """
    if place.startswith(S3) and re.search(r"^s3://[^/]*(:.*)?@|\?.*@|[?&][\w-]*(?i:secret|password|token)", place):
        raise InvalidLocation(
            "an S3 URL must not contain credentials; provide them as for the AWS CLI, for example in AWS_ACCESS_KEY_ID"
        )
    return place.startswith(S3)


def open_storage(place: str) -> Storage:
    """Returns the storage for a directory or for ``s3://BUCKET/PREFIX?OPTION=VALUE&...`` (docs/reference/storage.md).

    No connection is opened yet. Raises `StorageError` if the location is invalid, or if a required package is not
    installed.
    """
    if is_remote(place):
        from raftkv_node.backup.storage.s3 import S3Storage, options

        parts = urlsplit(place)
        try:
            s3_options = options(dict(parse_qsl(parts.query, keep_blank_values=True, strict_parsing=bool(parts.query))))
        except ValueError as error:
            raise InvalidLocation(f"{place}: {error}") from error
        if not parts.netloc or parts.fragment:
            raise InvalidLocation(f"{place} is not s3://BUCKET/PREFIX?OPTION=VALUE")
        return S3Storage(parts.netloc, parts.path.strip("/"), s3_options)
    return DirectoryStorage(local_path(place))


def local_path(place: str) -> Path:
    """Returns the path of a location that is not in S3. Raises `InvalidLocation` for a URL other than `file://`."""
    if (url := re.match(r"\s*[A-Za-z][\w+.-]*:/+", place)) and not place.startswith("file://"):
        raise InvalidLocation(
            f"{url[0]!r} is not supported: the location must be a directory or s3://BUCKET/PREFIX, or a file in one"
        )
    if place == "-":
        raise InvalidLocation("standard input and output are not supported; specify a path")
    place = re.sub(r"^file://localhost/", "/", place)
    path = Path(place.removeprefix("file://"))
    if not place.removeprefix("file://"):
        raise InvalidLocation(f"{place!r} is not a path to a file or directory")
    return path


def split_file(place: str) -> tuple[str, str]:
    """Splits a file's location into the location of its directory and the file name."""
    if is_remote(place):
        path, mark, query = place.partition("?")
        directory, slash, name = path[len(S3) :].rpartition("/")
        if not slash or not name:
            raise InvalidLocation(f"{place} has no file name; use s3://BUCKET/PATH/FILE")
        return f"{S3}{directory}{mark}{query}", name
    local = local_path(place)
    if local.name in ("", ".."):
        raise InvalidLocation(f"{place} has no file name")
    return f"./{local.parent}" if place.startswith("./") else str(local.parent), local.name


def join_place(directory: str, name: str) -> str:
    """Returns the location of a file or subdirectory in `directory`."""
    if not is_remote(directory):
        return str(local_path(directory) / name)
    path, mark, query = directory.partition("?")
    return f"{path.rstrip('/')}/{name}{mark}{query}"


def upload(path: Path, place: str) -> None:
    """Stores the local file `path` at `place`. Raises `StorageError` on failure, and leaves no partial file there."""
    directory, name = split_file(place)
    storage = open_storage(directory)
    try:
        source = path.open("rb")
    except OSError as error:
        raise StorageError(f"{path} cannot be read: {error.strerror}") from error
    with source:
        storage.put(name, source, os.fstat(source.fileno()).st_size)


def remove(place: str) -> None:
    """Deletes the file at `place` if it exists. Raises `StorageError` on failure."""
    directory, name = split_file(place)
    open_storage(directory).delete(name)


@contextmanager
def downloaded(place: str, scratch: Path | None = None) -> Iterator[Path]:
    """Yields a local path for the file at `place`. Raises `StorageError` or `NotStored` if the download fails.

    A local file is yielded as is. A remote file is downloaded to a temporary directory that is deleted on exit. That
    directory is created under `scratch`, which defaults to the system's temporary directory.
    """
    if not is_remote(place):
        yield local_path(place)
        return
    directory, name = split_file(place)
    storage = open_storage(directory)
    with scratch_directory("download", scratch) as temporary:
        path = temporary / name
        with writing_to(path), path.open("wb") as target:
            storage.get(name, target)
        yield path
