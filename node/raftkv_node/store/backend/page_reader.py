"""Reads an LMDB file without LMDB, which maps the file and crashes on a malformed or unreadable page (D28).

The reader returns all values that it can still reach, and reports each defective page. **It verifies no checksum.** It
supports the layouts of LMDB 0.9 and 1.0, without duplicate keys. Unlike the search for remnants in `pages.py`, it
follows only the newest commit, checks each page strictly, and works while the file is written.

Never compiled (`docs/internals/map.md`): background threads run this code, and compiled code does not yield the GIL.
"""

from __future__ import annotations

import mmap
import os
import struct
import weakref
from bisect import bisect_right
from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from raftkv_node.adr import device_reads, os_errors

MAX_DEPTH = 32
MAX_PARSED_PAGES = 64
DEVICE_READ_BYTES = 64 << 10
"""Minimum size of a read from the device, for which the kernel does not read ahead."""
META_READ_ATTEMPTS = 16
_MAGIC, _NO_PAGE = 0xBEEFC0DE, 2**64 - 1
_BRANCH, _LEAF, _OVERFLOW = 1, 2, 4
_LARGE_VALUE, _TABLE_VALUE = 1, 2
_OLD_HEADER_BYTES, _NEW_HEADER_BYTES = 16, 24
_META = struct.Struct("=I20xI36xQ40xQ8xQ")
_TABLE = struct.Struct("=40xQ")
_NODE = struct.Struct("=IHH")
_NUMBER = struct.Struct("=Q")


def is_tree_root(page: int) -> bool:
    """Returns whether a table with this root page has items. An empty table has none, even with a flipped bit."""
    return 2 <= page < (1 << 32) - 1


class DataFile:
    """An open data file. It stays readable after it is replaced or deleted, and closes with its last reference."""

    def __init__(self, path: Path) -> None:
        self.fd = os.open(path, os.O_RDONLY)
        self.open_path = Path(f"/proc/self/fd/{self.fd}")
        weakref.finalize(self, os.close, self.fd).atexit = False
        self.last_commit = _Meta()
        """The substitute for a malformed meta page. The other meta page lacks the records of the last commit."""

    def remember_commit(self, txn_id: int) -> None:
        """Copies the meta page of a finished commit to `last_commit`, unless that page is already lost."""
        with suppress(OSError, struct.error):
            known = self.last_commit if self.last_commit.txn_id else PageReader(self).meta
            # A commit does not rewrite the magic number, so a page without it can still hold this commit.
            data = os.pread(self.fd, _META.size, txn_id % 2 * known.page_bytes + known.header_bytes)
            _, _, free_root, main_root, stored_id = _META.unpack(data)
            if stored_id == txn_id:
                self.last_commit = known._replace(txn_id=txn_id, free_root=free_root, main_root=main_root)


class RangeReader:
    """Reads parts of a file that do not change while this object is in use."""

    def __init__(self, fd: int, from_device: bool) -> None:
        self._fd, self._from_device = fd, from_device
        self._start, self._data = 0, b""

    def read(self, offset: int, size_bytes: int) -> bytes:
        """Raises `OSError` only if the requested pages themselves are unreadable."""
        with suppress(OSError):
            if not self._from_device:
                return os.pread(self._fd, size_bytes, offset)
            if not self._start <= offset <= self._start + len(self._data) - size_bytes:
                self._data = device_reads.read_device(self._fd, max(size_bytes, DEVICE_READ_BYTES), offset)
                self._start = offset
            return self._data[offset - self._start : offset - self._start + size_bytes]
        return device_reads.read_device(self._fd, size_bytes, offset)


class _Meta(NamedTuple):
    txn_id: int = 0
    header_bytes: int = _OLD_HEADER_BYTES
    page_bytes: int = mmap.PAGESIZE
    free_root: int = _NO_PAGE
    main_root: int = _NO_PAGE


_Value = bytes | tuple[int, int]
"""A value, or its first overflow page and its length."""


class _Page(NamedTuple):
    keys: list[bytes]
    children: list[int]
    """The child for each of `keys`. Both are empty in a leaf."""
    values: dict[bytes, _Value]


class PageReader:
    """Reads the newest commit. If the file can still change, the caller must first begin an LMDB read transaction."""

    def __init__(
        self, file: DataFile, on_defect: Callable[[str], object] = lambda _: None, from_device: bool = False
    ) -> None:
        self._file, self._on_defect, self._from_device = file, on_defect, from_device
        self._parsed: dict[int, _Page] = {}
        metas = self._read_metas()
        for _ in range(META_READ_ATTEMPTS):  # A read may overlap with the write of a commit.
            self.meta, metas = max(metas), self._read_metas()
            if self.meta in metas:
                break
        self.txn_id = self.meta.txn_id
        self._file_bytes = os.fstat(file.fd).st_size
        self._roots: dict[bytes, int] = {
            name.removesuffix(b"\0"): _TABLE.unpack(value)[0]
            for name, value in self._items(self.meta.main_root, b"")
            if len(value) == _TABLE.size
        }

    def get(self, table: bytes, key: bytes) -> bytes | None:
        """Returns a value, or None if it is absent or cannot be reached."""
        page = self._page(self._roots.get(table, _NO_PAGE))
        for _ in range(MAX_DEPTH):
            if not page.children:
                break
            page = self._page(page.children[bisect_right(page.keys, key, 1) - 1])
        value = page.values.get(key)
        return None if value is None else self._load(value)

    def items(self, table: bytes, start: bytes = b"") -> Iterator[tuple[bytes, bytes]]:
        """Yields the reachable keys from `start` on with their values, in the order of the file."""
        return self._items(self._roots.get(table, _NO_PAGE), start)

    def has_tree(self, table: bytes) -> bool:
        """Returns whether a table has items, even if none of them can be reached."""
        return is_tree_root(self._roots.get(table, _NO_PAGE))

    def visit_writable_pages(self, append_only_table: bytes) -> None:
        """Reads all pages that a commit can touch if it only appends to the given table."""
        self.get(append_only_table, b"\xff" * 512)
        for root in (self.meta.free_root, *(root for name, root in self._roots.items() if name != append_only_table)):
            for _ in self._items(root, b""):
                pass

    def _items(self, root: int, start: bytes) -> Iterator[tuple[bytes, bytes]]:
        pending, branches = [root], set()
        while pending:
            number = pending.pop()
            page = self._page(number)
            if number in branches:
                self._on_defect(f"page {number} is reachable more than once")
            elif page.children:
                branches.add(number)
                pending += reversed(page.children[bisect_right(page.keys, start, 1) - 1 :])
            for key, stored in page.values.items():
                if key >= start and (value := self._load(stored)) is not None:
                    yield key, value

    def _read_metas(self) -> list[_Meta]:
        self._ranges = RangeReader(self._file.fd, self._from_device)
        first = self._read_meta(0, 0)
        return [first, self._read_meta(1, first.page_bytes)]

    def _read_meta(self, number: int, offset: int) -> _Meta:
        data = self._read(number, offset, _NEW_HEADER_BYTES + _META.size)
        for header_bytes in (_OLD_HEADER_BYTES, _NEW_HEADER_BYTES) if data else ():
            magic, page_bytes, free_root, main_root, txn_id = _META.unpack_from(data, header_bytes)
            if magic == _MAGIC and page_bytes.bit_count() == 1 and 512 <= page_bytes <= 1 << 16:
                return _Meta(txn_id, header_bytes, page_bytes, free_root, main_root)
        self._on_defect(f"meta page {number} is malformed")
        return self._file.last_commit

    def _read(self, number: int, offset: int, size_bytes: int) -> bytes:
        """Returns exactly `size_bytes`, or nothing."""
        try:
            if len(data := self._ranges.read(offset, size_bytes)) == size_bytes:
                return data
            self._on_defect(f"page {number} cannot be read completely")
        except OSError as error:
            if os_errors.is_repairable(error):
                raise
            self._on_defect(f"page {number} cannot be read: {error.strerror}")
        return b""

    def _read_page(self, number: int, skipped_bytes: int, size_bytes: int) -> bytes:
        offset = number * self.meta.page_bytes + skipped_bytes
        if offset + size_bytes > self._file_bytes:
            self._on_defect(f"page {number} extends beyond the end of the file")
            return b""
        return self._read(number, offset, size_bytes)

    def _load(self, value: _Value) -> bytes | None:
        if isinstance(value, bytes):
            return value
        (number, size_bytes), header_bytes = value, self.meta.header_bytes
        if not (header := self._read_page(number, 0, header_bytes)):
            return None
        flags, pages = struct.unpack_from("=HI", header, header_bytes - 6)
        is_overflow = flags == _OVERFLOW and _NUMBER.unpack_from(header)[0] == number
        if not is_overflow or header_bytes + size_bytes > pages * self.meta.page_bytes:
            self._on_defect(f"page {number} does not hold a value of {size_bytes} bytes")
            return None
        return self._read_page(number, header_bytes, size_bytes) or None

    def _page(self, number: int) -> _Page:
        page = self._parsed.pop(number, None)
        if page is None:
            page = _Page([], [], {})
            data = b"" if number == _NO_PAGE else self._read_page(number, 0, self.meta.page_bytes)
            if data and not (self._parse(data, page) and _NUMBER.unpack_from(data)[0] == number):
                self._on_defect(f"page {number} is malformed")
            if len(self._parsed) >= MAX_PARSED_PAGES:
                del self._parsed[next(iter(self._parsed))]
        self._parsed[number] = page
        return page

    def _parse(self, data: bytes, page: _Page) -> bool:
        """Adds the nodes of `data` to the empty `page`. Returns whether they exactly fill the page's used space."""
        header_bytes = self.meta.header_bytes
        is_new = header_bytes == _NEW_HEADER_BYTES
        base, reference_bytes = (header_bytes, 24) if is_new else (0, 8)
        flags, lower, upper = struct.unpack_from("=HHH", data, header_bytes - 6)
        count = (base + lower - header_bytes) // 2
        if not flags & (_BRANCH | _LEAF) or not 0 < count <= len(data) // _NODE.size:
            return False
        starts, ends = {len(data)}, {base + upper}
        for pointer in struct.unpack_from(f"={count}H", data, header_bytes):
            key_at = base + pointer + _NODE.size
            if key_at > len(data):
                continue
            size_bytes, node_flags, key_bytes = _NODE.unpack_from(data, base + pointer)
            key, end = data[key_at : key_at + key_bytes], key_at + key_bytes + (key_bytes & is_new)
            if not flags & _LEAF:
                page.keys.append(key)
                page.children.append(size_bytes | node_flags << 32)
            elif node_flags == _LARGE_VALUE and end + reference_bytes <= len(data):
                page.values[key] = _NUMBER.unpack_from(data, end)[0], size_bytes
                end += reference_bytes
            else:
                page.values[key] = data[end : end + size_bytes]
                if node_flags and (node_flags, size_bytes) != (_TABLE_VALUE, _TABLE.size):
                    continue
                end += size_bytes
            starts.add(base + pointer)
            ends.add(end + (end & 1))
        return flags in (_BRANCH, _LEAF) and starts == ends and len(starts) == count + 1
