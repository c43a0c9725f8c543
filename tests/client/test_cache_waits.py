"""Waits for a change of a cache, and for a revision."""

from concurrent.futures import ThreadPoolExecutor

import pytest
from raftkv_client import DeadlineExceeded, Error
from raftkv_client.caching import CacheKeeper

from tests.support.client.clusters import endpoints
from tests.support.polling import wait_until


def event(kind, key, revision):
    return {"type": kind, "kv": {"key": key, "mod_revision": revision}}


@pytest.mark.slow
def test_a_wait_for_a_revision_ends_whether_or_not_it_changed_the_prefix(connect, three, client):
    for number in range(3):
        client.put(f"c/{number}", "v")
    with connect(endpoints(three)) as reader, reader.cache("c/") as cache:
        cache.wait_for_revision(client.put("c/k", "v").revision)
        before = cache.snapshot()
        assert "c/k" in before
        revision = client.put("outside", "v").revision
        cache.wait_for_revision(revision)
        assert cache.snapshot() == before and before.revision < revision == cache.snapshot().revision
        with pytest.raises(DeadlineExceeded, match="did not change"):
            cache.wait_for_change(before, timeout=0.01)
        with pytest.raises(DeadlineExceeded, match=f"is at revision {revision}, and did not reach {revision + 1}"):
            cache.wait_for_revision(revision + 1, timeout=0.1)
        with ThreadPoolExecutor() as threads:
            waits = [threads.submit(cache.wait_for_revision, revision + 1, timeout=60) for _ in range(4)]
            client.put("outside", "w")
            assert [wait.result() for wait in waits] == [None] * 4


@pytest.mark.slow
@pytest.mark.parametrize("change", ["put", "delete", "replace"])
def test_a_wait_for_a_revision_does_not_end_ahead_of_a_delayed_event(connect, three, client, monkeypatch, change):
    monkeypatch.setattr(CacheKeeper, "_apply", lambda *_: None)
    client.put("c/a", "v")
    client.put("c/b", "v")
    with connect(endpoints(three)) as reader, reader.cache("c/") as cache:
        if change != "put":
            client.delete("c/b")
        if change != "delete":
            client.put("c/b" if change == "put" else "c/c", "w")
        with pytest.raises(DeadlineExceeded):
            cache.wait_for_revision(client.put("outside", "v").revision, timeout=0.15)


def test_events_before_a_confirmed_revision_are_ignored(connect, fake):
    with connect(fake.endpoint) as client, client.cache("c/") as cache:
        fake.revision = 60
        cache.wait_for_revision(60)
        before = cache.snapshot()
        fake.send(events=[event("PUT", b"c/brief", 51)])
        with pytest.raises(DeadlineExceeded):
            cache.wait_for_change(before, timeout=0.05)
        fake.send(events=[event("DELETE", b"c/brief", 52), event("PUT", b"c/k", 61)])
        assert list(cache.wait_for_change(before, timeout=60)) == [b"c/k"]


def test_a_restore_below_a_confirmed_revision_is_detected_and_counts_as_a_change(connect, fake):
    with connect(fake.endpoint) as client, client.cache("c/") as cache:
        fake.revision = 60
        cache.wait_for_revision(60)
        before = cache.snapshot()
        fake.revision, fake.keys = 55, [b"c/restored"]
        fake.close_watch()
        after = cache.wait_for_change(before, timeout=60)
        assert list(after) == [b"c/restored"] and after.revision == 55


@pytest.mark.slow
def test_a_loop_of_waits_reaches_the_last_change(connect, three, client):
    with ThreadPoolExecutor() as threads, connect(endpoints(three)) as reader, reader.cache("c/") as cache:
        snapshot = cache.snapshot()
        writing = threads.submit(lambda: [client.put(f"c/{number}", "v") for number in range(20)])
        while len(snapshot) < 20:
            snapshot, previous = cache.wait_for_change(snapshot, timeout=60), snapshot
            assert len(snapshot) > len(previous)
        writing.result()


@pytest.mark.parametrize("closed", ["cache", "client"])
def test_closing_ends_the_waits_with_an_error(connect, fake, closed):
    with ThreadPoolExecutor() as threads, connect(fake.endpoint) as client:
        cache = client.cache("c/")
        with pytest.raises(RuntimeError, match="not open"):
            cache.wait_for_change()
        cache.open()
        waits = [threads.submit(cache.wait_for_change), threads.submit(cache.wait_for_revision, 99, timeout=600)]
        wait_until("both waits", lambda: len(cache._keeper._listeners) == 2, interval_seconds=0.005)
        (cache if closed == "cache" else client).close()
        for wait in waits:
            with pytest.raises(Error, match="is closed"):
                wait.result(60)
        assert not cache._keeper._listeners


def test_a_number_in_place_of_the_snapshot_is_rejected_with_advice(connect, fake):
    with connect(fake.endpoint) as client, client.cache("c/") as cache, pytest.raises(TypeError, match="timeout="):
        cache.wait_for_change(30)
