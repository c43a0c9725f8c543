"""Log records in the form that callers append: `(type, kind, term, index, payload)`.

There are four record types. An ENTRY at index i supersedes every earlier record with an index of i or higher. For the
other types, the last record wins. For an entry, `kind` is the caller's entry type. For a mark, it identifies the mark's
purpose. A caller that overwrites an entry that carried a configuration must append the restored CONFIGURATION in the
same batch.
"""

from __future__ import annotations

import struct
from typing import NamedTuple, TypeAlias

from raftkv_node._engine import crc32c

Record: TypeAlias = tuple[int, int, int, int, bytes]

ENTRY = 1
HARD_STATE = 2
CONFIGURATION = 3
MARK = 4

#: Marks that the log ends at (index, term) at this point. The log itself writes it at the start of each segment.
MARK_POSITION = 1
#: Marks that a snapshot replaced the log, which continues after (index, term).
MARK_SNAPSHOT = 2
#: First mark kind that is available to callers. The last mark of each kind is retained.
MARK_USER = 16

RECORD_HEADER_BYTES = 64
RECORD_ALIGN_BYTES = 64

_PAD, _RECORD_VERSION = 5, 1
#: A pad's header after its checksum: payload length, version, type, generation, LSN and fenced LSN.
_PAD_HEADER = struct.Struct("<IBB6xQQQ24x")


class StoredEntry(NamedTuple):
    """An entry read from the log."""

    term: int
    index: int  # type: ignore[assignment]
    kind: int
    payload: bytes


class HardState(NamedTuple):
    """Raft's persistent state: the current term, the vote in that term (0 for none), and the known commit index."""

    term: int = 0
    vote: int = 0
    commit: int = 0


class Mark(NamedTuple):
    """The most recently written value of a mark or a configuration."""

    term: int
    index: int  # type: ignore[assignment]
    payload: bytes


def entry(term: int, index: int, kind: int, payload: bytes) -> Record:
    return (ENTRY, kind, term, index, payload)


def hard_state(term: int, vote: int, commit: int) -> Record:
    return (HARD_STATE, 0, term, commit, vote.to_bytes(8, "little"))


def configuration(term: int, index: int, payload: bytes) -> Record:
    """Returns a record of the cluster membership as of the entry at `index`. The log does not interpret `payload`."""
    return (CONFIGURATION, 0, term, index, payload)


def mark(kind: int, term: int, index: int, payload: bytes = b"") -> Record:
    return (MARK, kind, term, index, payload)


def snapshot(term: int, index: int) -> Record:
    """Returns a mark that replaces the log with a snapshot. The log becomes empty and continues at `index` + 1."""
    return mark(MARK_SNAPSHOT, term, index)


def record_bytes(payload_bytes: int) -> int:
    """Returns the size of a record in the log, including its header and alignment padding."""
    return -(-(RECORD_HEADER_BYTES + payload_bytes) // RECORD_ALIGN_BYTES) * RECORD_ALIGN_BYTES


def declared_bytes(header: bytes) -> int:
    """Returns the size of a record according to its header, which is not validated."""
    return record_bytes(int.from_bytes(header[4:8], "little"))


def encoded_bytes(record: Record) -> int:
    """Returns the size of `record` in the log. A hard state's vote is stored in the header."""
    return RECORD_HEADER_BYTES if record[0] == HARD_STATE else record_bytes(len(record[4]))


def encode_pad(size_bytes: int, lsn: int, fenced_lsn: int, generation: int, seed: int) -> bytes:
    """Returns a pad record that fills `size_bytes` at `lsn` (docs/formats/adr-ring.md). Callers never append one."""
    header = _PAD_HEADER.pack(size_bytes - RECORD_HEADER_BYTES, _RECORD_VERSION, _PAD, generation, lsn, fenced_lsn)
    return (crc32c(header, seed).to_bytes(4, "little") + header).ljust(size_bytes, b"\0")
