"""The format of an archive segment: consecutive committed log entries, followed by a SHA-256 digest."""

from __future__ import annotations

import hashlib
from collections.abc import Sequence
from dataclasses import dataclass
from struct import Struct
from struct import error as StructError
from typing import Final

from raftkv_node.backup.storage.storage import StorageError

MAGIC: Final = b"RAFTKVAR"
VERSION: Final = 1
HEADER: Final = Struct(">8sIQQQI")
"""Magic, version, cluster ID, index of the first entry, term of the preceding entry (0 if none), entry count."""
ENTRY: Final = Struct(">QBI")
"""Term, type and data length of an entry. The data follows."""
DIGEST_BYTES: Final = 32
EXIT_NEWER: Final = 73


class Damaged(StorageError):
    """A stored file is corrupt or incomplete."""

    exit_code = 75


class Newer(StorageError):
    """A newer release wrote the file, in a format that this release cannot read."""

    exit_code = EXIT_NEWER


@dataclass(frozen=True, slots=True)
class Entry:
    """A Raft log entry."""

    index: int
    term: int
    type: int
    data: bytes


def encode(cluster_id: int, previous_term: int, entries: Sequence[Entry]) -> bytes:
    """Returns the encoded segment. `entries` must not be empty."""
    parts = [HEADER.pack(MAGIC, VERSION, cluster_id, entries[0].index, previous_term, len(entries))]
    for entry in entries:
        parts += (ENTRY.pack(entry.term, entry.type, len(entry.data)), entry.data)
    data = b"".join(parts)
    return data + hashlib.sha256(data).digest()


def decode(name: str, data: bytes, cluster_id: int) -> tuple[int, list[Entry]]:
    """Decodes a segment, and returns the term of the preceding entry and the entries. Raises `Damaged` or `Newer`."""
    body = data[:-DIGEST_BYTES]
    if (
        data[:8] != MAGIC
        or len(data) < HEADER.size + DIGEST_BYTES
        or hashlib.sha256(body).digest() != data[len(body) :]
    ):
        raise Damaged(f"{name} is damaged or truncated")
    _, version, cluster, index, previous_term, count = HEADER.unpack_from(body)
    if version > VERSION:
        raise Newer(f"{name} (version {version}) was written by a newer release: restore it with that release")
    if cluster != cluster_id:
        raise Damaged(f"{name} belongs to cluster {cluster:x}, not to {cluster_id:x}")
    entries, at = [], HEADER.size
    try:
        for number in range(count):
            term, kind, length = ENTRY.unpack_from(body, at)
            at += ENTRY.size
            entries.append(Entry(index + number, term, kind, body[at : at + length]))
            at += length
    except StructError:
        at = -1
    if at != len(body):
        raise Damaged(f"{name} is malformed")
    return previous_term, entries
