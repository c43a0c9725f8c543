"""Light, steady writes share a backend commit, unless something waits for that commit."""

from __future__ import annotations

from collections.abc import Callable

import pytest
from raftkv_node.pb import rpc_pb2
from raftkv_node.store.backend import deferral

from tests.support.polling import wait_until
from tests.support.store.driver import Driver

PUT = rpc_pb2.PutRequest(key=b"key", value=b"value")


def test_steady_writes_are_committed_in_every_twentieth_interval(driver: Driver) -> None:
    driver.store.set_durable_index(1 << 30)
    backend, committed_in = driver.store.backend, []
    for interval in range(1, 61):
        driver.apply(PUT)
        if not backend.deferral.skips_commit(False) and backend.commit_now():
            committed_in.append(interval)
    assert committed_in == [20, 40, 60]


def test_a_pause_in_the_writes_ends_the_deferral(driver: Driver) -> None:
    driver.apply(PUT)
    assert [driver.store.backend.deferral.skips_commit(False) for _ in range(3)] == [True, True, False]


TRIGGERS: dict[str, Callable[[Driver], object]] = {
    "a waiting caller": lambda driver: driver.store.backend.queue.expedite(),
    "a digest": lambda driver: driver.store.request_digest(driver.index),
    "a large write": lambda driver: driver.apply(rpc_pb2.PutRequest(key=b"k", value=bytes(300_000))),
    "a new role": lambda driver: driver.apply(rpc_pb2.AuthRoleAddRequest(name="role")),
    "closing": lambda driver: driver.store.close(),
}


@pytest.mark.slow
@pytest.mark.parametrize("trigger", TRIGGERS)
def test_a_deferred_commit_is_triggered(
    make_driver: Callable[..., Driver], monkeypatch: pytest.MonkeyPatch, trigger: str
) -> None:
    monkeypatch.setattr(deferral, "MAX_INTERVALS", 1 << 30)
    monkeypatch.setattr(deferral, "MAX_IDLE_INTERVALS", 1 << 30)
    driver = make_driver("s", start_thread=True, commit_interval_seconds=0.001)
    backend = driver.store.backend
    driver.store.set_durable_index(1 << 30)
    driver.apply(PUT)
    wait_until("a deferral", lambda: backend.deferral.is_active)
    assert backend.committed_index < driver.index
    TRIGGERS[trigger](driver)
    wait_until("the commit", lambda: backend.committed_index == driver.index)
