"""Watches and leases report an outage, and a watch detects a restore."""

import logging
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace

import grpc
import pytest
from raftkv_client import Compacted, outages

from tests.support.polling import wait_until

NO_LEADER = grpc.StatusCode.UNAVAILABLE, "etcdserver: no leader"


def send_event(fake, revision):
    fake.revision = revision
    fake.send(events=[{"kv": {"key": b"k", "mod_revision": revision}}])


@pytest.mark.slow
def test_a_watch_logs_each_cause_once_and_then_its_recovery(connect, fake, caplog):
    caplog.set_level(logging.INFO, "raftkv_client")
    with ThreadPoolExecutor() as threads, connect(fake.endpoint) as client, client.watch("k") as watch:
        assert watch.connected
        fake.failing["Watch"] = NO_LEADER
        fake.close_watch()
        wait_until("the closed stream", lambda: not watch.connected)
        event = threads.submit(next, watch)
        wait_until("several attempts", lambda: fake.calls["Watch"] > 3)
        assert not watch.connected
        fake.failing.clear()
        wait_until("the new stream", lambda: watch.connected)
        send_event(fake, 51)
        assert event.result(30).kv.mod_revision == 51
    assert not watch.connected
    closed, no_leader, recovered = caplog.messages
    assert "closed the stream" in closed and "recovered after" in recovered
    assert no_leader == f"the watch on b'k' failed and will be retried: {fake.endpoint}: etcdserver: no leader"


@pytest.mark.parametrize("method", ["Range", "Watch"])
def test_a_call_that_a_stopping_etcd_closes_without_a_status_is_retried(connect, fake, method):
    fake.failing[method] = grpc.StatusCode.UNKNOWN, "Stream removed (Data frame with END_STREAM flag received)"
    with connect(fake.endpoint, observer=lambda *_: fake.failing.clear()) as client:
        if method == "Range":
            assert client.get("k") is None
        with client.watch("k") as watch:
            assert watch.connected and fake.calls[method] == 2


def test_a_lease_logs_a_failed_renewal_before_it_is_lost(connect, fake, caplog, monkeypatch):
    caplog.set_level(logging.INFO, "raftkv_client")
    monkeypatch.setattr("raftkv_client.leases.RENEWALS_PER_TTL", 6000)
    with connect(fake.endpoint) as client, client.lease(600) as lease:
        fake.failing["LeaseKeepAlive"] = NO_LEADER
        wait_until("the warning", lambda: "no leader" in caplog.text)
        fake.failing.clear()
        wait_until("the recovery", lambda: "lease ab recovered" in caplog.text)
        assert not lease.lost.is_set()
    assert [record.levelname for record in caplog.records] == ["WARNING", "INFO"]


def test_an_outage_logs_a_bounded_number_of_lines_and_a_reminder(caplog, monkeypatch):
    now = 0
    monkeypatch.setattr(outages, "time", SimpleNamespace(monotonic=lambda: now))
    outage = outages.OutageLog("the watch")
    for number in range(100):
        outage.failed(f"cause {number}")
    assert len(caplog.messages) == outages.MAX_CAUSES
    now = outages.REMINDER_SECONDS
    outage.failed("cause 0")
    assert len(caplog.messages) == outages.MAX_CAUSES + 1


def test_a_watch_raises_compacted_if_the_revision_fell(connect, fake):
    with connect(fake.endpoint) as client, client.watch("k", timeout=30) as watch:
        fake.revision = 2
        fake.close_watch()
        with pytest.raises(Compacted, match="fell from 50 to 2") as raised:
            next(watch)
        assert raised.value.compact_revision == 2 and not watch.connected
        assert [(read.key, read.serializable) for read in fake.reads] == [(b"k", False)]
        fake.revision = 99
        with pytest.raises(Compacted):
            next(watch)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("start_revision", "change"),
    [(0, {"lag": 40}), (100, {}), (100, {"lag": 40}), (100, {"revision": 2}), (0, {"cluster_id": 2})],
    ids=["lagging", "future", "future and lagging", "future and restored", "migrated"],
)
def test_a_watch_that_has_missed_nothing_continues(connect, fake, start_revision, change):
    with (
        ThreadPoolExecutor() as threads,
        connect(fake.endpoint) as client,
        client.watch("k", start_revision=start_revision) as watch,
    ):
        vars(fake).update(change)
        fake.close_watch()
        event = threads.submit(next, watch)
        wait_until("the new stream", lambda: event.done() or (fake.calls["Watch"] == 2 and watch.connected))
        send_event(fake, 100)
        assert event.result(30).kv.mod_revision == 100


@pytest.mark.slow
def test_the_check_for_a_restore_is_repeated_until_its_read_succeeds(connect, fake):
    with ThreadPoolExecutor() as threads, connect(fake.endpoint, timeout=0.2) as client, client.watch("k") as watch:
        fake.revision, fake.failing["Range"] = 2, NO_LEADER
        fake.close_watch()
        event = threads.submit(next, watch)
        wait_until("another attempt", lambda: fake.calls["Watch"] > 2)
        assert not watch.connected and not event.done()
        fake.failing.clear()
        assert isinstance(event.exception(30), Compacted)


def test_an_observer_of_an_election_reads_the_leader_again_after_a_restore(connect, fake):
    fake.keys = [b"e/old/ab"]
    with ThreadPoolExecutor() as threads, connect(fake.endpoint) as client, client.leaders("e") as leaders:
        assert next(leaders).key == b"e/old/ab"
        fake.keys, fake.revision = [b"e/restored/ab"], 2
        assert threads.submit(next, leaders).result(30).key == b"e/restored/ab"
        threads.submit(next, leaders)
        wait_until("the new watch", lambda: leaders.connected)
