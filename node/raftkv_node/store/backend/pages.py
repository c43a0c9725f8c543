"""Reads a damaged LMDB file without LMDB, which may crash on it. Nothing that this module returns is verified.

The file is read with `pread`. A block that is unreadable or beyond the end of the file reads as zeros, and malformed
pages and nodes are skipped.

Never compiled (`docs/internals/map.md`): background threads run this code, and compiled code does not yield the GIL.
"""

from __future__ import annotations

import errno
import mmap
import os
import struct
from collections.abc import Iterator
from typing import NamedTuple

BLOCK_BYTES = 4096
MAX_VALUE_BYTES = 64 << 20
"""A larger length is damaged, because a request has at most 48 MiB."""
MEDIA_ERRORS = (errno.EIO, errno.EBADMSG, errno.EUCLEAN, errno.EILSEQ, errno.ENODATA)
NO_PAGE = 2**64 - 1

_MAGIC = 0xBEEFC0DE
_PAGE_SIZES = (4096, 8192, 16384, 32768, 65536)
_HEADER_BYTES_0_9, _HEADER_BYTES_1_0 = 16, 24
_BRANCH, _LEAF, _OVERFLOW = 1, 2, 4
_OVERFLOW_VALUE, _TABLE_VALUE = 1, 2
_NUMBER = struct.Struct("=Q")
_FLAGS_AND_LOWER = struct.Struct("=HH")
_NODE = struct.Struct("=IHH")
"""The length of the value, flags, and the length of the key. In a branch, the first two are a page number."""
_META = struct.Struct("=I20xI84xQ8xQ")
"""The magic, the page size, the root of the list of tables, and the transaction id."""
_TABLE = struct.Struct("=40xQ")


def read_blocks(fd: int, offset: int, size_bytes: int, unreadable: set[int]) -> bytes:
    """Returns exactly `size_bytes`. Blocks with a media error read as zeros, and are added to `unreadable`."""
    first, last = offset // BLOCK_BYTES, (offset + size_bytes - 1) // BLOCK_BYTES
    if unreadable.isdisjoint(range(first, last + 1)):  # A failing disk may take seconds for each attempt.
        try:
            data = os.pread(fd, size_bytes, offset)
            if len(data) == size_bytes or offset + len(data) >= os.fstat(fd).st_size:
                return data.ljust(size_bytes, b"\0")
        except OSError as error:
            if error.errno not in MEDIA_ERRORS:
                raise
    if first >= last:
        unreadable.add(first)
        return bytes(size_bytes)
    head_bytes = (first + last + 1) // 2 * BLOCK_BYTES - offset
    head = read_blocks(fd, offset, head_bytes, unreadable)
    return head + read_blocks(fd, offset + head_bytes, size_bytes - head_bytes, unreadable)


class Node(NamedTuple):
    """A key, and the position of its value in the file."""

    key: bytes
    offset: int
    size_bytes: int
    is_table: bool = False


class PageFile:
    """An LMDB file of format 0.9 or 1.0. The caller owns the file descriptor."""

    def __init__(self, fd: int) -> None:
        self._fd = fd
        self.unreadable: set[int] = set()
        self.skipped = 0
        """The number of malformed pages and nodes that were skipped so far."""
        self._moved: dict[int, int] = {}
        self.page_bytes, self._header_bytes = self._detect_layout()
        self._pages = -(-os.fstat(fd).st_size // self.page_bytes)

    def _detect_layout(self) -> tuple[int, int]:
        for start in (*_PAGE_SIZES, 0):  # The position of the second meta page confirms its page size.
            for header_bytes in (_HEADER_BYTES_0_9, _HEADER_BYTES_1_0):
                magic, page_bytes, _, _ = _META.unpack(self.read(start + header_bytes, _META.size))
                if magic == _MAGIC and page_bytes in _PAGE_SIZES and start in (0, page_bytes):
                    return page_bytes, header_bytes
        return min(mmap.PAGESIZE, 32768), _HEADER_BYTES_0_9

    def read(self, offset: int, size_bytes: int) -> bytes:
        return read_blocks(self._fd, offset, size_bytes, self.unreadable)

    def value(self, node: Node) -> bytes:
        return self.read(node.offset, node.size_bytes)

    def commits(self) -> list[int]:
        """Returns the page with the list of tables of each commit that a meta page names, newest first."""
        metas = [_META.unpack(self.read(start + self._header_bytes, _META.size)) for start in (0, self.page_bytes)]
        return [root for magic, _, root, _ in sorted(metas, key=lambda meta: -meta[3]) if magic == _MAGIC]

    def tables(self, commit: int) -> dict[bytes, int]:
        """Returns the root page of each table of a commit."""
        return {
            node.key.removesuffix(b"\0"): _TABLE.unpack(self.read(node.offset, _TABLE.size))[0]  # 1.0 adds the zero.
            for node in self._leaf_nodes(self._moved.get(commit, commit))
            if node.is_table
        }

    def walk(self, root: int, start: bytes = b"") -> Iterator[Node]:
        """Yields the nodes of a tree from the key `start` on. They are in key order unless the tree is damaged."""
        stack, seen = [] if root == NO_PAGE else [root], set()
        while stack:
            page = stack.pop()
            page = self._moved.get(page, page)
            if page in seen:
                self.skipped += 1
            elif self._header(page)[1] & (_BRANCH | _LEAF) == _BRANCH:
                for key, low, high, _ in reversed(list(self._raw_nodes(page))):
                    stack.append(low | high << 32)
                    if key and key <= start:
                        break
            else:
                yield from (node for node in self._leaf_nodes(page) if node.key >= start)
            seen.add(page)

    def leaves(self) -> Iterator[tuple[int, Iterator[Node]]]:
        """Yields the number and the nodes of every leaf in the file, including free pages."""
        return ((page, self._leaf_nodes(page)) for page in range(self._pages) if self._header(page)[1] == _LEAF)

    def find_moved_pages(self) -> None:
        """Scans the file for pages that were written to a wrong position. Later reads use them."""
        for page in range(self._pages):
            number, flags = self._header(page)
            is_misplaced = number != page and number < self._pages and flags in (_BRANCH, _LEAF, _OVERFLOW)
            if is_misplaced and self._header(number)[0] != number:
                self._moved[number] = page

    def _header(self, page: int) -> tuple[int, int]:
        """Returns the page number and the flags in a page's header."""
        if page >= self._pages:
            return NO_PAGE, 0
        data = self.read(page * self.page_bytes, self._header_bytes)
        return _NUMBER.unpack_from(data)[0], _FLAGS_AND_LOWER.unpack_from(data, self._header_bytes - 6)[0]

    def _raw_nodes(self, page: int) -> Iterator[tuple[bytes, int, int, int]]:
        """Yields the key, the length, the flags and the file offset of the value for each node."""
        start, header_bytes = min(page, self._pages) * self.page_bytes, self._header_bytes
        data = self.read(start, self.page_bytes)
        base = header_bytes if header_bytes == _HEADER_BYTES_1_0 else 0
        pointers = data[header_bytes : base + (_FLAGS_AND_LOWER.unpack_from(data, header_bytes - 6)[1] & ~1)]
        self.skipped += not pointers
        for (pointer,) in struct.iter_unpack("=H", pointers):
            key_at = base + pointer + _NODE.size
            if not header_bytes + _NODE.size < key_at <= len(data):
                self.skipped += 1
                continue
            size_bytes, flags, key_bytes = _NODE.unpack_from(data, base + pointer)
            padding = key_bytes & 1 if base else 0
            yield data[key_at : key_at + key_bytes], size_bytes, flags, start + key_at + key_bytes + padding

    def _leaf_nodes(self, page: int) -> Iterator[Node]:
        for key, size_bytes, flags, offset in self._raw_nodes(page):
            end = (page + 1) * self.page_bytes
            if flags & _OVERFLOW_VALUE:
                (first,) = _NUMBER.unpack(self.read(offset, _NUMBER.size))
                offset = self._moved.get(first, first) * self.page_bytes + self._header_bytes
                end = min(self._pages * self.page_bytes, offset + MAX_VALUE_BYTES)
            self.skipped += offset + size_bytes > end
            if offset <= end:  # The start of a value with a damaged length can still identify its record.
                yield Node(key, offset, min(size_bytes, end - offset), bool(flags & _TABLE_VALUE))
