"""Damages the database of a member that is killed or frozen."""

from __future__ import annotations

import os
import random
from pathlib import Path

from raftkv_node.store.backend.page_reader import DataFile, PageReader
from raftkv_node.store.backend.schema import REVISIONS_TABLE

from tests.faults.chaos.disks import Disk
from tests.faults.chaos.members import ChaosMember
from tests.support.store.page_faults import KINDS, PAGE_BYTES, inject, replace_bytes, used_pages

READ_ERROR_SHARE = 0.3
MIN_RECORD_BYTES = 16
"""The bytes of a shorter record may also occur elsewhere in the file."""


def data_file(member: ChaosMember) -> Path:
    return member.data_dir / "backend" / "data.mdb"


def damage_page(member: ChaosMember, rng: random.Random, earlier: bytes) -> str:
    """Injects one fault, and describes it. `earlier` is the file's content at some earlier time."""
    file, kind = data_file(member), rng.choice(KINDS)
    if member.disk is None or rng.random() >= READ_ERROR_SHARE:
        return f"{kind} in {inject(file, kind, rng, earlier)}"
    page, (role, _) = rng.choice(sorted(used_pages(file.read_bytes()).items()))
    make_unreadable(member.disk, file, page)
    return f"read error in page {page} ({role})"


def make_unreadable(disk: Disk, file: Path, page: int, evict: bool = True) -> None:
    """Makes a page return EIO until it is written. A mapped page stays readable in the page cache."""
    with file.open("rb") as cached, disk.backing_of(file).open("r+b") as device:
        os.pwrite(device.fileno(), b"BAD SECTOR", page * PAGE_BYTES)
        if evict:
            os.posix_fadvise(cached.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


def flip_shared_record(file: Path, intact_file: Path, rng: random.Random) -> tuple[bytes, bytes]:
    """Flips a bit in a record that `intact_file` also has, and returns its new and old bytes. May raise IndexError."""
    own, intact = PageReader(DataFile(file)), PageReader(DataFile(intact_file))
    ids = [
        rid
        for rid, record in own.items(REVISIONS_TABLE)
        if MIN_RECORD_BYTES <= len(record) <= PAGE_BYTES and intact.get(REVISIONS_TABLE, rid) == record
    ]
    record = own.get(REVISIONS_TABLE, rng.choice(ids)) or b""
    flipped = record[:-1] + bytes([record[-1] ^ 1])
    replace_bytes(file, record, flipped)
    return flipped, record
