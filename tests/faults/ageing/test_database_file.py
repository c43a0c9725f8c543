"""The size of the database file under churn with values of many sizes, which fragment LMDB's free pages."""

from __future__ import annotations

import random
from contextlib import closing
from pathlib import Path

import pytest
from raftkv_node.pb import rpc_pb2
from raftkv_node.store.backend.schema import DATA_FILE

from tests.support.store.driver import Driver

LIVE_KEYS, COMMITS_PER_COMPACTION, PUTS_PER_COMMIT, COMPACTIONS = 1000, 20, 25, 40


@pytest.mark.long
def test_the_database_file_levels_off_with_constant_live_data(tmp_path: Path) -> None:
    draw, keys, sizes = random.Random(1), [b"none"] * LIVE_KEYS, []
    with closing(Driver(tmp_path)) as driver:
        for _ in range(10 * COMPACTIONS):
            revision = driver.store.revision
            for _ in range(COMMITS_PER_COMPACTION):
                for slot in draw.sample(range(LIVE_KEYS), PUTS_PER_COMMIT):
                    old, keys[slot] = keys[slot], draw.randbytes(16)
                    put = rpc_pb2.PutRequest(key=keys[slot], value=bytes(int(2 ** draw.uniform(4, 16))))
                    driver.apply(put, rpc_pb2.DeleteRangeRequest(key=old), want=False)
                driver.commit()
            driver.compact(revision)
            while driver.store.compacting:
                driver.sweep()
                driver.commit()
            sizes.append(next(tmp_path.rglob(DATA_FILE)).stat().st_size)
    assert sizes[-1] <= 1.2 * sizes[COMPACTIONS], sizes[::COMPACTIONS]
