"""Stored snapshot files: finding them, and the marker of a snapshot that was taken without a quorum."""

from __future__ import annotations

import json
import sys
from contextlib import suppress
from datetime import UTC, datetime
from fnmatch import fnmatchcase
from itertools import takewhile
from pathlib import Path
from typing import Any, Final

from raftkv_node.backup.errors import writing_to
from raftkv_node.backup.storage.locations import open_storage, split_file
from raftkv_node.backup.storage.storage import NotStored, StorageError

SUFFIXES: Final = (".db", ".db.zst", ".db.age", ".db.zst.age")
"""The endings of the names that count as snapshots."""
INCOMPLETE: Final = ".incomplete"
"""Suffix of the marker. The snapshot itself has etcd's format, which has no room for a mark."""
INCOMPLETE_WARNING: Final = "this snapshot was taken from a member without a quorum, and newer writes may be missing"
NO_QUORUM: Final = ".no-quorum"
"""Suffix of a snapshot from a member without a quorum, if a complete snapshot has the requested name."""
DISPUTED: Final = ".disputed"
"""Suffix of a disputed snapshot whose requested name was taken."""
DISPUTED_WARNING: Final = "this snapshot is disputed: the members held different data, and its member's may be wrong"


def mark_incomplete(place: str, incomplete: bool) -> None:
    """Creates or deletes the marker of the snapshot at `place`."""
    directory, name = split_file(place)
    storage = open_storage(directory)
    if incomplete:
        storage.put_bytes(name + INCOMPLETE, f"{name}: {INCOMPLETE_WARNING}\n".encode())
    elif storage.find(name + INCOMPLETE) is not None:
        storage.delete(name + INCOMPLETE)


def is_incomplete(place: str) -> bool:
    """Returns whether the snapshot at `place` has a marker. Raises `StorageError`."""
    directory, name = split_file(place)
    return open_storage(directory).find(name + INCOMPLETE) is not None


def describe(place: str) -> dict[str, Any]:
    """Returns `bytes`, `quorum` and `saved_at` of a stored snapshot. Raises `NotStored` if it does not exist."""
    directory, name = split_file(place)
    found = open_storage(directory).find(name)
    if found is None:
        raise NotStored(f"{place} does not exist")
    saved_at = datetime.fromtimestamp(found.changed, UTC).strftime("%Y-%m-%dT%H:%M:%SZ")
    return {"bytes": found.size_bytes, "quorum": not is_incomplete(place), "saved_at": saved_at}


def matching(directory: str, pattern: str) -> list[str]:
    """Returns the sorted names of the files directly in `directory` that match a shell pattern."""
    literal = "".join(takewhile(lambda character: character not in "*?[", pattern))
    listed = open_storage(directory).list(literal)
    return [file.name for file in listed if "/" not in file.name and fnmatchcase(file.name, pattern)]


def write_result(path: Path | None, result: dict[str, Any]) -> None:
    """Writes the JSON of `--result-file`, if that flag was given."""
    if path is not None:
        with writing_to(path):
            path.write_text(json.dumps(result))


def warn_if_disputed(is_disputed: bool) -> None:
    if is_disputed:
        print(f"warning: {DISPUTED_WARNING}", file=sys.stderr)


def warn_if_incomplete(place: str) -> None:
    """Prints a warning if the snapshot was taken without a quorum."""
    with suppress(StorageError):  # Credentials for a restore may be limited to the one file.
        if is_incomplete(place):
            print(f"warning: {INCOMPLETE_WARNING}", file=sys.stderr)
