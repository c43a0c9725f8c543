"""Damages the pages of an LMDB 0.9 file that its last commit uses. No process may write to the file meanwhile."""

from __future__ import annotations

import mmap
import os
import random
import re
import struct
from pathlib import Path

KINDS = ("flipped bit", "zeroed page", "stale page", "swapped pages", "truncation")
PAGE_BYTES = mmap.PAGESIZE
_HEADER_BYTES, _NO_PAGE = 16, 2**64 - 1
_BRANCH, _OVERFLOW_VALUE, _TABLE_VALUE = 1, 1, 2
_FREE_ROOT_AT, _MAIN_ROOT_AT, _TXN_ID_AT, _META_BYTES, _TABLE_ROOT_AT = 80, 128, 144, 152, 40


def used_pages(data: bytes) -> dict[int, tuple[str, list[range]]]:
    """Returns the role of each page that is in use, and the offsets within the page that hold data."""

    def number_at(offset: int) -> int:
        return int(struct.unpack_from("<Q", data, offset)[0])

    meta = max(0, PAGE_BYTES, key=lambda start: number_at(start + _TXN_ID_AT))
    pages = {meta // PAGE_BYTES: ("meta page", [range(_META_BYTES)])}
    queue = [(number_at(meta + _FREE_ROOT_AT), "free list"), (number_at(meta + _MAIN_ROOT_AT), "table list")]
    for page, table in queue:
        if page == _NO_PAGE or page in pages:
            continue
        start = page * PAGE_BYTES
        flags, lower, upper = struct.unpack_from("<HHH", data, start + 10)
        pages[page] = (f"{table} {'branch' if flags & _BRANCH else 'leaf'}", [range(lower), range(upper, PAGE_BYTES)])
        lower &= ~1  # LMDB ignores this bit, so it stays set after an earlier fault.
        for (offset,) in struct.iter_unpack("<H", data[start + _HEADER_BYTES : start + lower]):
            size, node_flags, key_bytes = struct.unpack_from("<IHH", data, start + offset)
            value_at = start + offset + 8 + key_bytes
            if flags & _BRANCH:
                queue.append((size | node_flags << 32, table))
            elif node_flags & _TABLE_VALUE:
                name = data[value_at - key_bytes : value_at].decode(errors="replace")
                queue.append((number_at(value_at + _TABLE_ROOT_AT), name))
            elif node_flags & _OVERFLOW_VALUE:
                for number, left in enumerate(range(_HEADER_BYTES + size, 0, -PAGE_BYTES), number_at(value_at)):
                    pages[number] = (f"{table} overflow", [range(min(left, PAGE_BYTES))])
    return pages


def inject(path: Path, kind: str, rng: random.Random, earlier: bytes) -> str:
    """Injects one fault, and returns its location. `earlier` is the file's content at some earlier time.

    Half of the faults choose a role before a page, so that the few pages of the small tables are hit often.
    """

    def content(data: bytes, page: int) -> bytes:
        return data[page * PAGE_BYTES : (page + 1) * PAGE_BYTES]

    data = path.read_bytes()
    pages = used_pages(data)
    candidates = sorted(pages)
    if kind == "stale page":
        candidates = [page for page in candidates if content(earlier, page) not in (b"", content(data, page))]
    if rng.random() < 0.5:
        role = rng.choice(sorted({pages[page][0] for page in candidates}))
        candidates = [page for page in candidates if pages[page][0] == role]
    page = rng.choice(candidates)
    role, spans = pages[page]
    start, offset = page * PAGE_BYTES, rng.choice(rng.choice([span for span in spans if span]))
    other = rng.choice([other for other in sorted(pages) if content(data, other) != content(data, page)])
    writes = {
        "flipped bit": {start + offset: bytes([data[start + offset] ^ 1 << rng.randrange(8)])},
        "zeroed page": {start: bytes(PAGE_BYTES)},
        "stale page": {start: content(earlier, page)},
        "swapped pages": {start: content(data, other), other * PAGE_BYTES: content(data, page)},
        "truncation": {},
    }
    with path.open("r+b") as file:
        for position, new in writes[kind].items():
            file.seek(position)
            file.write(new)
        if kind == "truncation":
            file.truncate(start)
    detail = {"flipped bit": f", byte {offset}", "swapped pages": f" and {other} ({pages[other][0]})"}
    return f"page {page} ({role}){detail.get(kind, '')}"


def replace_bytes(path: Path, old: bytes, new: bytes) -> int:
    """Overwrites every occurrence of `old` in place, and returns their number."""
    with path.open("r+b") as file, mmap.mmap(file.fileno(), 0) as data:
        # In Python 3.11.2, `mmap.find` can read one byte past the mapping, which crashes the process.
        spans = [match.span() for match in re.finditer(re.escape(old), data)]
        for start, end in spans:
            data[start:end] = new
    return len(spans)


def page_of(path: Path, content: bytes) -> int:
    """Returns the page in use in which `content` starts."""
    data = path.read_bytes()
    return min({match.start() // PAGE_BYTES for match in re.finditer(re.escape(content), data)} & set(used_pages(data)))


def fill_page(path: Path, page: int, byte: bytes) -> None:
    with path.open("r+b") as file:
        os.pwrite(file.fileno(), byte * PAGE_BYTES, page * PAGE_BYTES)


def zero_page(path: Path, page: int) -> None:
    fill_page(path, page, b"\0")
