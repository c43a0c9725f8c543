"""The cache of a prefix."""

import threading
from concurrent.futures import ThreadPoolExecutor

import grpc
import pytest
from raftkv_client import Delete, PermissionDenied, Put

from tests.support.client.clusters import endpoints
from tests.support.polling import wait_until

DENIED = grpc.StatusCode.PERMISSION_DENIED, "etcdserver: permission denied"


@pytest.mark.slow
def test_every_snapshot_equals_the_store_at_its_revision(connect, three, client):
    def write():
        for number in range(40):
            puts = [Put(f"c/{key}", str(number)) for key in range(50)]
            client.txn(then=[*puts, Put(f"c/n{number}", ""), Delete(f"c/n{number - 1}"), Put("outside", "")])
        client.put("c/end", "")

    client.put("c/listed", "v")
    with ThreadPoolExecutor() as threads, connect(endpoints(three)) as reader, reader.cache("c/") as cache:
        assert cache.connected and cache.get("c/listed").value == b"v" and cache.get("c/end") is None
        snapshots = [cache.snapshot()]
        writing = threads.submit(write)

        def is_complete():
            if (snapshot := cache.snapshot()) is not snapshots[-1]:
                snapshots.append(snapshot)
            return "c/end" in snapshot

        wait_until("the last write", is_complete, interval_seconds=0.001)
        writing.result()
    for snapshot in snapshots:
        assert tuple(snapshot.values()) == client.get_prefix("c/", revision=snapshot.revision).kvs


@pytest.mark.slow
@pytest.mark.parametrize("cause", ["has been compacted", "ID changed from 1 to 2", "revision fell"])
def test_the_cache_lists_again_and_keeps_its_keys_until_that_succeeds(connect, fake, cause, caplog):
    fake.keys = [b"c/old"]
    with connect(fake.endpoint) as client, client.cache("c/") as cache:
        fake.keys, fake.has_more = [b"c/new"], True
        fake.revision = 2 if "fell" in cause else 70
        fake.cluster_id = 2 if "ID" in cause else 1
        if "compacted" in cause:
            fake.send(canceled=True, compact_revision=60)
        else:
            fake.close_watch()
        wait_until("several pages", lambda: fake.calls["Range"] > 6)
        assert not cache.connected and list(cache.snapshot()) == [b"c/old"] and cause in caplog.text
        fake.has_more = False
        wait_until("the new listing", lambda: cache.connected)
        assert list(cache.snapshot()) == [b"c/new"] and cache.snapshot().revision == fake.revision


def test_a_listing_with_pages_of_two_clusters_is_discarded(connect, fake):
    with connect(fake.endpoint) as client, client.cache("c/") as cache:
        fake.keys, fake.has_more = [b"c/old"], True
        fake.send(canceled=True, compact_revision=60)
        wait_until("several pages", lambda: fake.calls["Range"] > 6)
        vars(fake).update(keys=[b"c/new"], has_more=False, cluster_id=2)
        wait_until("the new listing", lambda: cache.connected)
        assert list(cache.snapshot()) == [b"c/new"]


def test_a_missing_permission_fails_the_opening_but_is_retried_afterwards(connect, fake, caplog):
    with connect(fake.endpoint) as client:
        cache, fake.failing["Watch"] = client.cache("c/"), DENIED
        with pytest.raises(PermissionDenied):
            cache.open()
        fake.failing.clear()
        with cache:
            fake.failing["Watch"] = DENIED
            fake.close_watch()
            wait_until("the warning", lambda: "permission denied" in caplog.text)
            assert not cache.connected
            fake.failing.clear()
            wait_until("the recovery", lambda: cache.connected)


def test_misuse_of_a_cache_raises_an_error(connect, fake):
    with connect(fake.endpoint) as client:
        cache = client.cache("c/")
        with pytest.raises(RuntimeError, match="not open"):
            cache.get("c/k")
        with cache:
            with pytest.raises(RuntimeError, match="already open"):
                cache.open()
            with pytest.raises(ValueError, match="outside the cached prefix"):
                cache.get("k")


@pytest.mark.parametrize("closed", ["cache", "client"])
def test_closing_stops_the_cache_and_only_the_first_later_read_logs_a_warning(connect, fake, closed, caplog):
    fake.keys = [b"k"]
    with connect(fake.endpoint) as client, client.cache("") as cache:
        assert "k" in cache and b"k" in cache and "other" not in cache
        (cache if closed == "cache" else client).close()
        wait_until("the thread's exit", lambda: all(one.name != "raftkv-cache" for one in threading.enumerate()))
        assert not cache.connected and not caplog.messages
        assert cache.get("k") and cache.snapshot() and "k" in cache
    (warning,) = caplog.messages
    assert warning.startswith("the cache of b'' is read after it or its client was closed")
