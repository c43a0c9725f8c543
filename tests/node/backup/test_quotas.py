"""Quotas per prefix in snapshot files and restores."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

from raftkv_node.backup.etcd_file import SnapshotFile, write_snapshot
from raftkv_node.backup.restore import build
from raftkv_node.pb import admin_pb2
from raftkv_node.store.backend.schema import QUOTAS_VERSION, SECOND_VERSION

from tests.support.backup.records import example
from tests.support.store.driver import Driver
from tests.support.store.model import quota_exceeded


def test_a_restore_keeps_prefix_quotas_and_all_keys_even_if_a_quota_is_exceeded(tmp_path: Path) -> None:
    source = Driver(tmp_path / "source")
    for key in (b"\xffa", b"\xffb", b"\xffc"):
        source.put(key, b"value")
    source.set_quota(b"\xff", max_keys=1, declared=True)
    source.commit()
    source.close()
    write_snapshot(tmp_path / "source", tmp_path / "snapshot.db")
    build(SnapshotFile(tmp_path / "snapshot.db"), tmp_path / "restored")
    restored = Driver(tmp_path / "restored")
    (quota,) = restored.store.quotas.ordered
    assert quota.limits == admin_pb2.Quota(prefix=b"\xff", max_keys=1, declared=True)
    assert restored.quota_usage() == {b"\xff": (3, 21)}
    assert restored.put(b"\xffd") == quota_exceeded(b"\xff", "1 keys")
    assert restored.store.backend.contents.version == QUOTAS_VERSION
    restored.close()


def test_backups_that_differ_only_in_their_quotas_have_different_digests(tmp_path: Path) -> None:
    plain = example(tmp_path / "source", keys=5)
    stored = admin_pb2.StoredQuotas(quotas=[admin_pb2.Quota(prefix=b"k", max_keys=1)]).SerializeToString()
    assert build(plain, tmp_path / "plain") != build(replace(plain, stored_quotas=stored), tmp_path / "limited")
    restored = Driver(tmp_path / "plain")
    assert (restored.store.backend.contents.version, restored.quota_usage()) == (SECOND_VERSION, {})
    restored.close()
