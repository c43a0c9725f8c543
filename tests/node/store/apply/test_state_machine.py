"""The effects and responses of single commands."""

import pytest
from raftkv_node.follow.target import LOADING
from raftkv_node.pb import admin_pb2, rpc_pb2
from raftkv_node.store import commands
from raftkv_node.store.budget import BYTES_PER_KEY
from raftkv_node.store.commands import Batch
from raftkv_node.store.errors import KEY_NOT_FOUND
from raftkv_node.store.mvcc.compaction import PendingCompaction
from raftkv_node.store.operations import Txn

from tests.support.store.auth import add_user, grant_role
from tests.support.store.driver import TERM, AsUser, batch_of

Put, Delete = rpc_pb2.PutRequest, rpc_pb2.DeleteRangeRequest


@pytest.mark.parametrize("flag", ["ignore_value", "ignore_lease"])
def test_a_put_that_keeps_a_field_requires_an_existing_key(driver, flag):
    assert driver.apply(Put(key=b"a", **{flag: True})) == [KEY_NOT_FOUND]


@pytest.mark.parametrize(
    "write", [Put(key=b"a", ignore_lease=True), Delete(key=b"a"), Delete(key=b"0", range_end=b"b")]
)
@pytest.mark.parametrize("prev_kv", [False, True])
def test_a_write_returns_the_previous_value_only_on_request(driver, write, prev_kv):
    """A write without `prev_kv` requires no read permission."""
    driver.put(b"a", b"secret")
    write.prev_kv = prev_kv
    assert (b"secret" in driver.apply(write)[0].SerializeToString()) == prev_kv


@pytest.mark.parametrize("physical", [False, True])
def test_only_a_physical_compaction_delays_its_response(driver, physical):
    driver.put(b"a", b"v")
    batch = batch_of(rpc_pb2.CompactionRequest(revision=2, physical=physical))
    (result,) = driver.store.apply(driver.index + 1, TERM, batch).results
    assert isinstance(result, PendingCompaction) == physical


@pytest.mark.parametrize(("payload", "newest_time"), [(commands.TIMESTAMP.pack(5), 5), (b"\5", 0)])
def test_only_a_well_formed_timestamp_is_recorded(driver, payload, newest_time):
    driver.store.apply(driver.index + 1, TERM, Batch(1, 1, bytes([commands.TIME]), [payload]))
    assert driver.store.newest_time == newest_time


def compare_and_put():
    return rpc_pb2.TxnRequest(
        compare=[{"key": b"a", "target": "MOD", "mod_revision": 0}],
        success=[{"request_put": {"key": b"a", "value": b"v"}}],
        failure=[{"request_range": {"key": b"a"}}],
    )


ENABLE_AUTH = [add_user("root"), grant_role("root", "root"), rpc_pb2.AuthEnableRequest()]


@pytest.mark.parametrize("want_results", [False, True])
@pytest.mark.parametrize("obstacle", ["auth", "alarm", "replica", "quota"])
def test_every_write_path_is_closed_in_the_same_entry_and_in_later_entries(driver, obstacle, want_results):
    if obstacle == "quota":
        driver.set_quota(b"a", max_bytes=1)
    closing = {
        "auth": ENABLE_AUTH,
        "alarm": [rpc_pb2.AlarmRequest(action="ACTIVATE", memberID=1, alarm="CORRUPT")],
        "replica": [admin_pb2.FollowStep(phase=LOADING, source_cluster_id=9, after=driver.store.following.position)],
    }.get(obstacle, [])
    writes = [Put(key=b"a", value=b"v"), Put(key=b"a", value=b"v", prev_kv=True), compare_and_put()]
    for requests in (closing + writes, writes):
        applied = driver.store.apply(driver.index + 1, TERM, batch_of(*requests), want_results=want_results)
        assert applied.revision == 1
        assert not want_results or len(applied.results) == len(requests)


@pytest.mark.parametrize("want_results", [False, True])
def test_a_put_takes_effect_whether_or_not_a_client_waits(driver, want_results):
    batch = batch_of(Put(key=b"a", value=b"v"))
    assert driver.store.apply(driver.index + 1, TERM, batch, want_results=want_results).revision == 2


def test_a_compare_and_put_defers_its_read_on_request(driver):
    driver.put(b"a", b"v")
    batch = batch_of(compare_and_put())
    (result,) = driver.store.apply(driver.index + 1, TERM, batch, must_pause=lambda: False, defer_reads=True).results
    assert rpc_pb2.TxnResponse.FromString(driver.store.start_deferred(result).run()).responses[0].response_range.kvs


@pytest.mark.parametrize("write", [Put(key=b"a", value=b"v"), compare_and_put()], ids=["put", "compare-and-put"])
def test_a_deletion_that_is_encoded_like_a_put_writes_nothing(driver, write):
    batch = Batch(1, 1, batch_of(Delete()).kinds, [write.SerializeToString()])
    assert driver.store.apply(driver.index + 1, TERM, batch).revision == 1


@pytest.mark.parametrize("auth", [False, True])
def test_the_fast_paths_count_only_lease_checks_and_large_responses_as_work(driver, auth):
    driver.grant(7)
    driver.apply(Put(key=b"x", lease=7), Put(key=b"y", lease=7), *(ENABLE_AUTH if auth else []))
    store, leased = driver.store, compare_and_put()
    leased.success[0].request_put.lease = 7

    def work(request, decoded=None):
        store.apply(driver.index + 1, TERM, batch_of(AsUser("root"), request), [None, decoded])
        return store.budget.spent_keys - 1, store.txn_operations  # The caller's command counts as one key.

    assert work(leased) == (3 if auth else 0, 0)
    assert work(Put(key=b"a", value=bytes(2 * BYTES_PER_KEY))) == (0, 0)
    assert work(compare_and_put()) == (2, 0)
    assert min(work(leased, Txn(leased))) > 0, "a decoded transaction takes the general path"


def test_an_entry_may_pause_after_each_auth_change(driver):
    driver.store.apply(driver.index + 1, TERM, batch_of(*ENABLE_AUTH), must_pause=lambda: True)
    assert driver.store.paused
