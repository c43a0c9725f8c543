"""The backend commits log entries that exceed the quota, because they cannot be rejected any more."""

from __future__ import annotations

import resource

import pytest
from raftkv_node.pb.rpc_pb2 import PutRequest
from raftkv_node.store.backend import database

MIB = 1 << 20


@pytest.mark.long
def test_an_entry_that_grows_the_database_by_over_a_gibibyte_is_committed(make_driver):
    driver = make_driver(quota_backend_bytes=MIB)
    driver.put(b"k", bytes(MIB))
    driver.apply(*[PutRequest(key=b"k", ignore_value=True)] * 1030)
    driver.commit()
    assert driver.store.committed_index == 2


def test_the_lmdb_map_size_exceeds_the_existing_file_size_after_every_restart(make_driver, monkeypatch):
    monkeypatch.setattr(database, "MAP_HEADROOM_BYTES", 2 * MIB)
    for _ in range(4):
        driver = make_driver(quota_backend_bytes=4096)
        driver.put(b"k", bytes(MIB))
        driver.commit()
        driver.close()
    assert driver.store.committed_index == 4


def test_the_lmdb_map_uses_only_a_fraction_of_the_address_space_limit(make_driver, monkeypatch):
    monkeypatch.setattr(resource, "getrlimit", lambda _: (8 << 30, 8 << 30))
    assert make_driver(quota_backend_bytes=MIB).store.backend.env.info()["map_size"] == (1024 + 2) * MIB
