"""Finds the commits in a damaged database file, and verifies their tables of items against the root."""

from __future__ import annotations

from functools import cached_property
from pathlib import Path
from typing import NamedTuple

from raftkv_node._engine import item_sum
from raftkv_node.store.backend import schema
from raftkv_node.store.backend.page_reader import is_tree_root
from raftkv_node.store.backend.pages import NO_PAGE, PageFile
from raftkv_node.store.encoding import MASK64


class Items(NamedTuple):
    """A table of items, divided into those that verify and the others."""

    intact: dict[bytes, bytes]
    damaged: dict[bytes, bytes]
    is_complete: bool = True
    """Whether the table is known to have had no further items."""

    @property
    def is_intact(self) -> bool:
        return self.is_complete and not self.damaged


class Commit:
    """The tables that one list of tables refers to. Any of them may be damaged, or overwritten by a later commit."""

    def __init__(self, pages: PageFile, page: int, directory: Path) -> None:
        """Raises `StoreNewer` if a newer release wrote the commit."""
        self.pages, self.is_named = pages, page in pages.commits()
        self._roots = pages.tables(page)
        first = next(pages.walk(self.root_page(schema.CHECKSUMS_TABLE)), None)
        self.sums: dict[bytes, int] = {}
        if first is not None and first.key == schema.ROOT_KEY and first.size_bytes == schema.ROOT.size:
            sums = zip(schema.DATA_TABLES, schema.ROOT.unpack(pages.value(first))[1:], strict=True)
            # An empty table has the sum 0, but a zeroed sector produces that sum too.
            self.sums = {table: total for table, total in sums if total or not is_tree_root(self.root_page(table))}
        meta = self._read(schema.META_TABLE)
        self.predates_checksums = (
            self.is_named
            and not self.sums
            and meta.get(schema.VERSION_KEY, b"") in map(schema.VERSION.pack, range(1, schema.CHECKSUMS_VERSION))
            and all(len(meta.get(key, bytes(16))) == 16 for key in (schema.APPLIED_KEY, schema.REVISION_KEY))
        )
        self.meta = meta if self._items(schema.META_TABLE).is_intact else {}
        """The metadata, or nothing if it does not verify."""
        if self.meta:
            schema.check_version(directory, self.meta[schema.VERSION_KEY])
        applied = schema.APPLIED.unpack(self.meta.get(schema.APPLIED_KEY, bytes(schema.APPLIED.size)))
        revisions = schema.REVISIONS.unpack(self.meta.get(schema.REVISION_KEY, schema.REVISIONS.pack(1, -1)))
        self.index: int = applied[0]
        self.term: int = applied[1]
        self.revision: int = revisions[0]
        self.compact_revision: int = revisions[1]

    def root_page(self, table: bytes) -> int:
        return self._roots.get(table, NO_PAGE)

    @cached_property
    def leases(self) -> Items:
        return self._items(b"leases")

    @cached_property
    def accounts(self) -> Items:
        return self._items(b"accounts")

    def _read(self, table: bytes) -> dict[bytes, bytes]:
        items = {}
        for node in self.pages.walk(self.root_page(table)):
            if len(node.key) == 12 and node.key[0] == 0:
                self.pages.skipped += 1
                break  # A stale page has led into the records, which may not fit in memory.
            items[node.key] = self.pages.value(node)
        return items

    def _items(self, table: bytes) -> Items:
        skipped, items = self.pages.skipped, self._read(table)
        if self.predates_checksums and self.pages.skipped == skipped:
            # Release 0.1.0 had three tables. Otherwise a missing table has a damaged name.
            return Items(items, {}, table in self._roots or len(self._roots) == 3)
        expected = self.sums.get(table)
        if expected == 0:
            return Items({}, {})
        sums = {key: item_sum(table, key, value) for key, value in items.items()}
        if expected is not None:
            difference = (expected - sum(sums.values())) & MASK64
            if not difference:
                return Items(items, {})
            # If only one item is damaged, the root reveals its two checksums, and one of them still matches.
            for key, own in sums.items():
                changed = _unmix((own + difference) & MASK64) ^ _unmix(own)
                if not changed >> 32 or not changed & 0xFFFFFFFF:
                    damaged = {key: items.pop(key)}
                    return Items(items, damaged)
        return Items({}, items, is_complete=False)


def _unmix(value: int) -> int:
    """Inverts one step of SplitMix64 (docs/formats/backend.md)."""
    value = (value ^ value >> 31 ^ value >> 62) * 0x319642B2D24D8EC3 & MASK64
    value = (value ^ value >> 27 ^ value >> 54) * 0x96DE1B173F119089 & MASK64
    return ((value ^ value >> 30 ^ value >> 60) - 0x9E3779B97F4A7C15) & MASK64


def find_commits(pages: PageFile, directory: Path) -> list[Commit]:
    """Returns the usable commits of a file, newest first. If there is none, returns one without metadata."""
    pages.find_moved_pages()
    named = [Commit(pages, page, directory) for page in pages.commits() or [NO_PAGE]]
    usable = [commit for commit in named if commit.meta]
    if not usable:
        lists = (page for page, nodes in pages.leaves() if any(node.is_table for node in nodes))
        usable = [commit for page in lists if (commit := Commit(pages, page, directory)).meta]
    return sorted(usable, key=lambda commit: -commit.index)[:2] or named[:1]
