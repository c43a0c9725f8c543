"""The reader of damaged LMDB files."""

import errno
import os
import random
from pathlib import Path

import lmdb
import pytest
from raftkv_node.store.backend.pages import BLOCK_BYTES, PageFile, read_blocks


@pytest.mark.parametrize("lib_version", [0, 1])
def test_parsing_raw_pages_returns_the_keys_and_values_that_lmdb_wrote(tmp_path: Path, lib_version: int) -> None:
    rng = random.Random(1)
    items = sorted((b"%d" % number, rng.randbytes(rng.choice((0, 7, 300, 9000)))) for number in range(900))
    with lmdb.open(str(tmp_path), max_dbs=2, lib_version=lib_version) as env, env.begin(write=True) as txn:
        txn.cursor(env.open_db(b"table", txn=txn)).putmulti(items)
    with (tmp_path / "data.mdb").open("rb") as file:
        pages = PageFile(file.fileno())
        root = pages.tables(pages.commits()[0])[b"table"]
        assert [(node.key, pages.value(node)) for node in pages.walk(root)] == items
        assert all(next(pages.walk(root, key)).key == key for key, _ in items)
        assert not pages.skipped


def test_a_bad_sector_is_reported_and_all_other_blocks_are_still_read(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def failing(fd: int, size_bytes: int, offset: int) -> bytes:
        if offset // BLOCK_BYTES == 2:
            raise OSError(errno.EIO, "bad sector")
        return pread(fd, min(size_bytes, 2 * BLOCK_BYTES - offset) if offset < 2 * BLOCK_BYTES else size_bytes, offset)

    pread, unreadable, block = os.pread, set[int](), b"x" * BLOCK_BYTES
    (tmp_path / "file").write_bytes(5 * block)
    monkeypatch.setattr(os, "pread", failing)
    with (tmp_path / "file").open("rb") as file:
        data = read_blocks(file.fileno(), 1, 5 * BLOCK_BYTES, unreadable)
    assert (data, unreadable) == (block[1:] + block + bytes(BLOCK_BYTES) + 2 * block + b"\0", {2})
