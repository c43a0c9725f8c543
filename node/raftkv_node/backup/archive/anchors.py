"""Anchors identify a history of the log by its content.

A cluster id, an index and a term do not identify a history. Two clusters that were restored from one backup with the
same flags have the same id, and they count indexes and terms alike. Command batches do differ: each holds either its
proposer's sequence number, which starts at a random 63-bit value in every process, or the leader's clock in
milliseconds. Two logs with the same batch at the same index therefore share everything before it.

The *anchor* of a position in the log is the last command batch up to that position. The entries after an anchor are
empty or configurations, and do not change any key.

An archive stores the anchor of every snapshot in a file beside it, and starts every segment with a *link* that holds
the anchor of the position before the segment. Release 0.2.0 ignores both.
"""

from __future__ import annotations

import hashlib
from collections.abc import Sequence
from dataclasses import dataclass
from struct import Struct
from typing import Final

from raftkv_node.adr.files import decode_document, encode_document
from raftkv_node.backup.storage.storage import NotStored, Storage
from raftkv_node.raft.types import CONFIG

from .catalogue import FORMAT, Base
from .segments import Damaged, Entry, decode, encode

LINK_TYPE: Final = 255
_ANCHOR: Final = Struct(">QQ16s")


@dataclass(frozen=True, slots=True)
class Anchor:
    """A command batch. `previous_term` is the term of the entry before it, which ReadLog requires to return it."""

    index: int
    previous_term: int
    digest: bytes

    def pack(self) -> bytes:
        return _ANCHOR.pack(self.index, self.previous_term, self.digest)


@dataclass(frozen=True, slots=True)
class Position:
    """An entry of the log, and its anchor if that is known."""

    index: int
    term: int
    anchor: Anchor | None

    def after(self, entries: Sequence[Entry]) -> Position:
        """Returns the position after `entries`, which continue from this position."""
        if not entries:
            return self
        anchor = self.anchor
        for number in reversed(range(len(entries))):
            entry = entries[number]
            if entry.type != CONFIG and entry.data:
                digest = hashlib.sha256(entry.term.to_bytes(8, "big") + entry.data).digest()[:16]
                anchor = Anchor(entry.index, entries[number - 1].term if number else self.term, digest)
                break
        return Position(entries[-1].index, entries[-1].term, anchor)


def encode_segment(cluster_id: int, start: Position, entries: Sequence[Entry]) -> bytes:
    """Encodes the entries that follow `start`.

    The link takes the place of the entry at `start`. Every reader already has that entry and skips it.
    """
    if start.anchor is None:
        return encode(cluster_id, start.term, entries)
    return encode(cluster_id, 0, [Entry(start.index, start.term, LINK_TYPE, start.anchor.pack()), *entries])


def decode_segment(name: str, data: bytes, cluster_id: int) -> tuple[Position, list[Entry]]:
    """Returns the position before a segment, and the segment's entries. Raises `Damaged` or `Newer`."""
    previous_term, entries = decode(name, data, cluster_id)
    if not entries or (entries[0].type == LINK_TYPE and len(entries[0].data) != _ANCHOR.size):
        raise Damaged(f"{name} is malformed")
    first = entries[0]
    if first.type == LINK_TYPE:
        return Position(first.index, first.term, Anchor(*_ANCHOR.unpack(first.data))), entries[1:]
    return Position(first.index - 1, previous_term, None), entries


def store_base_anchor(storage: Storage, base: Base, anchor: Anchor | None) -> None:
    """Stores the anchor of a snapshot."""
    storage.put_bytes(base.anchor_name, encode_document({"format": FORMAT, "anchor": anchor and anchor.pack().hex()}))


def base_position(storage: Storage, base: Base) -> Position:
    """Returns the position of a snapshot. A missing or damaged anchor file leaves the anchor unknown."""
    try:
        packed = bytes.fromhex(decode_document(storage.get_bytes(base.anchor_name)).get("anchor") or "")
    except (NotStored, Damaged, ValueError):
        packed = b""
    return Position(base.index, base.term, Anchor(*_ANCHOR.unpack(packed)) if len(packed) == _ANCHOR.size else None)
