"""Objects whose background task or stream is gone raise an error, and a child leaves its parent's objects alone."""

import asyncio
import subprocess
import sys

import pytest
from raftkv_client import aio

from tests.support.client.clusters import endpoints
from tests.support.manual import ROOT

PROGRAM = """
import os, sys
from raftkv_client import Client

client = Client(sys.argv[1])
with client.cache("c/") as cache:
    if not os.fork():
        try:
            cache.get("c/k")
        except RuntimeError as error:
            print(error, flush=True)
        os._exit(0)
    os.wait()
"""


@pytest.mark.slow
def test_a_cache_raises_in_a_real_child(three):
    command = [sys.executable, "-c", PROGRAM, endpoints(three)[0]]
    printed = subprocess.check_output(command, env={"PYTHONPATH": str(ROOT / "client")}, timeout=120, text=True)
    assert "the cache of b'c/' was opened before a fork" in printed


def test_every_inherited_object_raises_and_closing_it_leaves_the_parents_alone(connect, three, client, monkeypatch):
    """The child's process ID is simulated. In a real child, gRPC itself can crash beside an open stream."""
    with (
        connect(endpoints(three)) as user,
        user.cache("c/") as cache,
        user.watch("c/k") as watch,
        user.lease(600) as lease,
        user.elect("e", "v", ttl=600) as leadership,
        user.leaders("e") as leaders,
    ):
        next(leaders)
        leadership.proclaim("w")
        next(leaders)
        with monkeypatch.context() as child:
            child.setattr("raftkv_client.forks.os", type("os", (), {"getpid": lambda: -1}))
            uses = [cache.snapshot, cache.open, cache.wait_for_change, lambda: cache.wait_for_revision(1)]
            uses += [lambda: cache.get("c/k"), lambda: next(watch), lambda: next(leaders)]
            uses += [lease.lost.is_set, lease.lost.wait, lease.open, lambda: user.put("k", "v", lease=lease)]
            uses += [leadership.lost.is_set, leadership.acquire, lambda: leadership.proclaim("x")]
            uses += [lambda: leadership.held, lambda: leadership.fence]
            for close in (lambda: None, cache.close, watch.close, leaders.close, lease.close, leadership.release):
                close()
                for use in uses:
                    with pytest.raises(RuntimeError, match=r"opened before a fork.*after the fork"):
                        use()
            assert not (cache.connected or watch.connected or leaders.connected)
        written = client.put("c/k", "v", lease=lease.id)
        cache.wait_for_revision(written.revision)
        assert next(watch).kv == cache.get("c/k") and client.txn([leadership.held])


def test_a_cache_raises_after_the_event_loop_that_opened_it_has_ended(fake):
    client = aio.Client(fake.endpoint)
    cache = client.cache("c/")
    with asyncio.Runner() as runner:
        runner.run(cache.open())
        cache._task.cancel()  # As `asyncio.run` does at its end. The loop continues only to close the client.
        runner.run(asyncio.wait([cache._task]))
        with pytest.raises(RuntimeError, match="no longer updated"):
            cache.get("c/k")
        runner.run(cache.open())
        runner.run(client.close())
    assert cache.get("c/k") is None, "a cache whose client was closed keeps its last state"
