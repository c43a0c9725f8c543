"""Finds the records of a commit that match their checksums, wherever they are in the file.

The checksum list decides which records exist. An id always names the same record, so a copy in a free page or below a
damaged branch is as good as the one in the tree.
"""

from __future__ import annotations

import struct
import zlib
from collections.abc import Iterable, Iterator
from contextlib import suppress
from typing import NamedTuple

from raftkv_node._engine import ChecksumList, KeyOrderError
from raftkv_node.adr.errors import Unusable
from raftkv_node.pb import rpc_pb2
from raftkv_node.salvage.commits import Commit
from raftkv_node.store import encoding
from raftkv_node.store.backend.pages import Node
from raftkv_node.store.backend.schema import AFTER_LAST_ID, CHECKSUMS_TABLE, REVISIONS_TABLE
from raftkv_node.store.encoding import RECORD_ID_BYTES, is_tombstone, main_of
from raftkv_node.store.errors import StoreCorrupt

MAX_BLOCK_BYTES = 64 * 17
MAX_TOMBSTONE_TRIALS = 2_000_000
MAX_REBUILT_BYTES = 64 << 20
"""Limits on rebuilding lost records. The records beyond them are reported as lost."""
_VERSION = struct.Struct(">12sQQQII")


class Version(NamedTuple):
    """A verified record of a key. `create` and `number` are 0 for a deletion."""

    rid: bytes
    create: int
    number: int
    offset: int
    size_bytes: int
    crc: int


class Header(NamedTuple):
    """The key, create revision and version at the start of a record."""

    key: bytes
    create: int
    number: int


def _header(rid: bytes, data: bytes) -> Header | None:
    """Returns None unless `data` starts like the record with this id."""
    with suppress(ValueError, IndexError):
        if is_tombstone(rid):
            key = encoding.record_key(data)
            return Header(key, 0, 0) if data == encoding.tombstone_record(key, main_of(rid)) else None
        key, create, mod, number, _ = encoding.record_numbers(data)
        if key and 0 < create <= mod == main_of(rid) and 0 < number < 1 << 63:
            return Header(key, create, number)
    return None


class Records:
    """The verified records of one commit by key, and the ids of the others."""

    def __init__(self, commit: Commit) -> None:
        self._commit, self._pages = commit, commit.pages
        self._versions: dict[bytes, bytearray] = {}
        self._rebuilt: dict[bytes, bytes] = {}
        self.remains: dict[bytes, Header] = {}
        """The unverified headers of damaged records, by id."""
        self.newest_revision = 1
        self._missing, self.is_list_intact = self._load_list()
        self._other_lists = [] if self.is_list_intact or commit.predates_checksums else self._collect_blocks()
        self._unlisted: set[bytes] = set()
        """The ids of the records that `_other_lists` has verified."""
        skipped = self._pages.skipped
        for node in self._tree(REVISIONS_TABLE):
            self._examine(node, may_be_unlisted=not self.is_list_intact)
        # Free pages also hold purged records, which only the list can tell from the others.
        lacks_tree = not self.is_list_intact and (self._pages.skipped > skipped or not self._versions)
        if len(self._missing) or lacks_tree:
            for node in self._all_nodes():
                self._examine(node, may_be_unlisted=lacks_tree)
            self._rebuild_tombstones()

    def _tree(self, table: bytes) -> Iterator[Node]:
        return (node for node in self._pages.walk(self._commit.root_page(table)) if len(node.key) == RECORD_ID_BYTES)

    def _all_nodes(self) -> Iterator[Node]:
        return (node for _, nodes in self._pages.leaves() for node in nodes if len(node.key) == RECORD_ID_BYTES)

    def _blocks(self, nodes: Iterable[Node]) -> list[tuple[bytes, bytes]]:
        """Returns the nodes that are well-formed blocks of a checksum list, in order."""
        pairs = ((node.key, self._pages.value(node)) for node in nodes if node.size_bytes <= MAX_BLOCK_BYTES)
        return sorted({pair for pair in pairs if ChecksumList().load_block(*pair)})

    def _load_list(self) -> tuple[ChecksumList, bool]:
        """Returns the checksum list, or the readable part of it, and whether it matches the root."""
        expected, stored, computed = self._commit.sums.get(REVISIONS_TABLE), ChecksumList(), ChecksumList()
        for block in self._blocks(self._tree(CHECKSUMS_TABLE)):
            stored.load_block(*block)
        if stored.sum == expected:
            return stored, True
        for node in self._tree(REVISIONS_TABLE):
            if _header(node.key, data := self._pages.value(node)) is not None:
                with suppress(KeyOrderError, StoreCorrupt):
                    encoding.parse_record(data)
                    computed.add((node.key, data))
        is_intact = computed.sum == expected
        return computed if is_intact or self._commit.predates_checksums else stored, is_intact

    def _collect_blocks(self) -> list[ChecksumList]:
        """Returns the blocks of all commits that are left in the file. Overlapping blocks are in different lists."""
        lists: list[ChecksumList] = []
        for block in self._blocks(self._all_nodes()):
            if not any(found.load_block(*block) for found in lists):
                lists.append(ChecksumList())
                lists[-1].load_block(*block)
        return lists

    def _examine(self, node: Node, may_be_unlisted: bool) -> None:
        rid = node.key
        if rid not in self._missing and (not may_be_unlisted or rid in self._unlisted):
            return
        data = self._pages.value(node)
        if (header := _header(rid, data)) is None:
            return
        if any(not found.mismatches([rid], [data]) for found in (self._missing, *self._other_lists)):
            self._add(rid, header, node.offset, data)
        else:
            self.remains.setdefault(rid, header)

    def _add(self, rid: bytes, header: Header, offset: int, data: bytes) -> None:
        packed = _VERSION.pack(rid, header.create, header.number, offset, len(data), zlib.crc32(data))
        self._versions.setdefault(header.key, bytearray()).extend(packed)
        self._missing.remove([rid])
        self.remains.pop(rid, None)
        self.newest_revision = max(self.newest_revision, main_of(rid))
        if not self.is_list_intact:
            self._unlisted.add(rid)

    def _rebuild_tombstones(self) -> None:
        """A tombstone has only a key and a revision, so its checksum identifies the key among the known ones."""
        keys = list(self._versions)
        for rid in list(filter(is_tombstone, self.lost_ids()))[: MAX_TOMBSTONE_TRIALS // max(len(keys), 1)]:
            candidates = encoding.tombstone_records(keys, main_of(rid))
            matches = set(range(len(keys))).difference(self._missing.mismatches([rid] * len(keys), candidates))
            if len(matches) == 1:
                self._rebuilt[rid] = data = candidates[matches.pop()]
                self._add(rid, Header(encoding.record_key(data), 0, 0), 0, data)

    def rebuild_from(self, puts: Iterable[rpc_pb2.PutRequest]) -> None:
        """Restores the damaged records whose header matches its checksum together with the value of one of `puts`."""
        wanted: dict[bytes, dict[bytes, Header]] = {}
        for rid, header in self.remains.items():
            wanted.setdefault(header.key, {})[rid] = header
        left_bytes = MAX_REBUILT_BYTES
        for put in puts if wanted else ():
            for rid, header in wanted.get(put.key, {}).items():
                numbers = header.create, main_of(rid), header.number
                data = encoding.record(put.key, *numbers, value=put.value, lease=put.lease)
                if len(data) <= left_bytes and not self._missing.mismatches([rid], [data]):
                    self._rebuilt[rid], left_bytes = data, left_bytes - len(data)
                    self._add(rid, header, 0, data)

    def lost_ids(self) -> list[bytes]:
        return sorted({*self._missing.ids(b"", AFTER_LAST_ID, len(self._missing)), *self.remains})

    def versions(self, key: bytes) -> list[Version]:
        """Returns the verified records of a key, oldest first."""
        return sorted(map(Version._make, _VERSION.iter_unpack(self._versions.get(key, b""))))

    def histories(self) -> Iterator[tuple[bytes, list[Version]]]:
        return ((key, self.versions(key)) for key in self._versions)

    def current(self, revision: int) -> Iterator[tuple[bytes, bytes]]:
        """Yields the records of the keys that exist at `revision`, and the later ones that a replica has staged."""
        end, selected = encoding.record_id(revision + 1), []
        for _, versions in self.histories():
            visible = [version for version in versions if version.rid < end]
            selected += [version for version in visible[-1:] if version.number] + versions[len(visible) :]
        for version in sorted(selected):
            data = self._rebuilt.get(version.rid) or self._pages.read(version.offset, version.size_bytes)
            if zlib.crc32(data) != version.crc:
                raise Unusable("the database changed while it was read: copy the member's files to a healthy disk")
            yield version.rid, data
