"""Two processes that load different snapshots into one replica cluster never complete a mixture of them.

The older snapshot has the keys `deleted` and `kept`. In the newer one, the deletion of the first key is compacted.
"""

from contextlib import closing
from dataclasses import replace
from unittest.mock import Mock

import pytest
from raftkv_node.follow.snapshot_loader import load_snapshot
from raftkv_node.follow.target import FOLLOWING, LOADING, Overtaken, Target
from raftkv_node.pb import admin_pb2
from raftkv_node.store.apply.replica_cluster import record_digests
from raftkv_node.store.encoding import record, record_id

from tests.support.backup.records import Content
from tests.support.store.driver import Driver

DELETED, KEPT = (
    (record_id(revision), record(key, revision, revision, 1, value=b"v", lease=0))
    for revision, key in ((2, b"deleted"), (3, b"kept"))
)
OLDER, NEWER = Content([DELETED, KEPT], 3, 0), Content([KEPT], 4, 4)


class Replica:
    """A `Remote` for a real store. `before_records` and `after_records` run around the step that has records."""

    access = Mock()

    def __init__(self, driver):
        self.driver = driver
        self.before_records = self.after_records = lambda step: None

    def call(self, _stub, rpc, request, _seconds=0):
        store = self.driver.store
        if rpc == "FollowedKeys":
            keys = [] if request.after else sorted(store.mvcc.index.entries)
            ids = b"".join(store.mvcc.index.entries[key].rid for key in keys)
            return admin_pb2.FollowedKeysResponse(keys=keys, ids=ids)
        if rpc == "FollowedRecords":
            self.driver.commit()
            response = admin_pb2.FollowedRecordsResponse()
            for rid, key_digest, digest in map(
                record_digests, store.backend.reader.scan(request.start, b"\xff", 9, 999)
            ):
                response.records.add(id=rid, key_digest=key_digest, digest=digest)
            return response
        if request.ids:
            self.before_records(request)
        (response,) = self.driver.apply(request)
        if request.ids:
            self.after_records(request)
        return response


@pytest.fixture
def driver(tmp_path):
    with closing(Driver(tmp_path / "backend")) as driver:
        yield driver


def connect(driver):
    target = Target(Replica(driver))
    target.fetch_state()
    target.source = 7
    return target


def load(snapshot, target, buffer):
    file = Mock(wraps=snapshot, path=Mock(), revision=snapshot.revision, compact_revision=snapshot.compact_revision)
    file.records = lambda: iter(snapshot.records())
    lines = []
    load_snapshot(file, target, Mock(log=lines.append), buffer)
    return "\n".join(lines)


def keys(driver):
    return [item.key for item in driver.range(b"\0", b"\0").kvs]


def test_the_prefixes_of_the_quotas_that_are_not_replicated_are_named(driver, tmp_path):
    assert "quota" not in load(OLDER, connect(driver), tmp_path)
    quotas = admin_pb2.StoredQuotas(quotas=[{"prefix": b"/a/", "max_keys": 1}]).SerializeToString()
    assert 'Set those of "/a/"' in load(replace(NEWER, stored_quotas=quotas), connect(driver), tmp_path)


def test_a_step_whose_response_was_lost_counts_as_applied(driver, tmp_path):
    target = connect(driver)
    target.remote.before_records = driver.apply
    load(OLDER, target, tmp_path)
    assert target.state.phase == FOLLOWING and keys(driver) == [b"deleted", b"kept"]


def test_other_records_that_end_at_the_same_position_do_not_count_as_the_own_step(driver, tmp_path):
    target = connect(driver)
    target.remote.before_records = lambda _: connect(driver).step(LOADING, OLDER.records())
    with pytest.raises(Overtaken):
        load(NEWER, target, tmp_path)
    load(NEWER, connect(driver), tmp_path)
    assert keys(driver) == [b"kept"]


def test_an_older_snapshot_is_not_completed_after_a_newer_one_has_deleted_its_keys(driver, tmp_path):
    def begin_newer_snapshot(_):
        other = connect(driver)
        other.step(LOADING, source_revision=NEWER.revision)
        other.step(LOADING, gone=[b"deleted"])

    target = connect(driver)
    target.remote.after_records = begin_newer_snapshot
    with pytest.raises(Overtaken):
        load(OLDER, target, tmp_path)
    assert target.state.phase == LOADING
    load(NEWER, connect(driver), tmp_path)
    assert keys(driver) == [b"kept"]
