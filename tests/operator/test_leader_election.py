"""Leader election between two operators: takeover, and no writes without the Lease."""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncIterator, Callable, Coroutine
from contextlib import asynccontextmanager
from copy import deepcopy
from functools import wraps
from typing import Any, ParamSpec, cast
from unittest.mock import AsyncMock

import pytest
from raftkv_operator import leader_election
from raftkv_operator.clients.kube import KubeClient
from raftkv_operator.clients.lease import DURATION_SECONDS, RENEWAL_DEADLINE_SECONDS, Lease
from raftkv_operator.clients.members import Channels
from raftkv_operator.clients.write_guard import WriteGuard
from raftkv_operator.handlers import Health
from raftkv_operator.observe.interfaces import LEASES, PODS, Kube, KubeError, MemberError, Resource

from tests.support.polling import async_wait_until

P = ParamSpec("P")
PLACE = ("raftkv-system", "raftkv-operator")


def run(test: Callable[P, Coroutine[Any, Any, None]]) -> Callable[P, None]:
    """Runs an async test in its own event loop."""

    @wraps(test)
    def running(*arguments: P.args, **named: P.kwargs) -> None:
        asyncio.run(test(*arguments, **named))

    return running


class Api:
    """A fake API server that has one Lease and can be made unreachable."""

    def __init__(self) -> None:
        self.lease: dict[str, Any] | None = None
        self.away = False

    def _reached(self) -> None:
        if self.away:
            raise KubeError(0, "Unreachable", "no answer")

    async def get(self, resource: Resource, *place: str) -> dict[str, Any] | None:
        self._reached()
        assert (resource, place) == (LEASES, PLACE)
        return deepcopy(self.lease)

    async def create(self, resource: Resource, namespace: str, body: dict[str, Any]) -> dict[str, Any]:
        self._reached()
        if self.lease is not None:
            raise KubeError(409, "AlreadyExists", "")
        return self._store(body, 1)

    async def replace(self, resource: Resource, namespace: str, name: str, body: dict[str, Any]) -> dict[str, Any]:
        self._reached()
        assert self.lease is not None
        version = int(self.lease["metadata"]["resourceVersion"])
        if body["metadata"]["resourceVersion"] != str(version):
            raise KubeError(409, "Conflict", "")
        return self._store(body, version + 1)

    def _store(self, body: dict[str, Any], version: int) -> dict[str, Any]:
        self.lease = deepcopy(body)
        self.lease["metadata"]["resourceVersion"] = str(version)
        return self.lease


class Clock:
    def __init__(self) -> None:
        self.now = 100.0

    def __call__(self) -> float:
        return self.now


def _lease(api: Api, holder: str, clock: Callable[[], float] = time.monotonic) -> Lease:
    return Lease(cast(Kube, api), PLACE, holder, clock)


@run
async def test_a_lease_has_one_holder_until_it_expires() -> None:
    api, clock = Api(), Clock()
    one, two = _lease(api, "one", clock), _lease(api, "two", clock)
    assert await one.hold()
    for _ in range(3):
        clock.now += DURATION_SECONDS - 1
        assert await one.hold()
        assert not await two.hold()
        assert two.leader == "one"
    clock.now += DURATION_SECONDS - 1
    assert not await two.hold()
    clock.now += 1
    assert await two.hold()
    assert not await one.hold()
    assert one.held_by_other()
    assert api.lease is not None
    assert api.lease["spec"]["leaseTransitions"] == 1


@run
async def test_a_released_lease_can_be_acquired_immediately() -> None:
    api, clock = Api(), Clock()
    one, two = _lease(api, "one", clock), _lease(api, "two", clock)
    assert await one.hold()
    assert not await two.hold()
    await two.release()
    assert not await two.hold(), "only the holder can release the Lease"
    await one.release()
    assert await two.hold()


class Working:
    """A fake operator task that runs until it is stopped."""

    def __init__(self) -> None:
        self.active = 0
        self.times = 0

    async def __call__(self, ended: asyncio.Event) -> None:
        self.active, self.times = self.active + 1, self.times + 1
        await ended.wait()
        self.active -= 1


@asynccontextmanager
async def _operator(api: Api, name: str, working: Working) -> AsyncIterator[tuple[WriteGuard, Health, asyncio.Event]]:
    guard, health, stop = WriteGuard(), Health(), asyncio.Event()
    task = asyncio.create_task(leader_election.lead(working, _lease(api, name), guard, health, stop))
    try:
        yield guard, health, stop
    finally:
        stop.set()
        await asyncio.wait_for(task, 10)


@pytest.fixture
def quick(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(leader_election, "RETRY_SECONDS", 0.01)
    monkeypatch.setattr(leader_election, "RENEWAL_DEADLINE_SECONDS", 0.3)


@run
async def test_the_standby_operator_takes_over_after_a_clean_shutdown(quick: None) -> None:
    api, first, second = Api(), Working(), Working()
    async with _operator(api, "one", first) as (_, _, stop):
        await async_wait_until(lambda: first.active, seconds=10)
        async with _operator(api, "two", second) as (guard, health, _):
            await async_wait_until(lambda: health.standby, seconds=10)
            assert (health.message(), health.waiting, guard.holds()) == ("standing by: one holds the Lease", "", False)
            assert (first.active, second.times) == (1, 0)
            stop.set()
            await async_wait_until(lambda: second.active, seconds=10)
            assert first.active == 0
            assert (health.message(), guard.holds()) == ("ok", True)


@pytest.mark.slow
@run
async def test_an_operator_stops_when_it_loses_the_lease_and_resumes_when_it_regains_it(quick: None) -> None:
    api, working = Api(), Working()
    async with _operator(api, "one", working) as (guard, health, _):
        await async_wait_until(lambda: working.active, seconds=10)
        api.away = True
        await async_wait_until(lambda: not guard.holds(), seconds=10)
        await async_wait_until(lambda: not working.active, seconds=10)
        await async_wait_until(lambda: "no answer" in health.waiting, seconds=10)
        api.away = False
        await async_wait_until(lambda: working.active, seconds=10)
        assert working.times == 2
        assert api.lease is not None
        api.lease["spec"]["holderIdentity"] = "two"
        await async_wait_until(lambda: not working.active, seconds=10)
        assert not guard.holds()


@run
async def test_a_failing_operator_releases_the_lease(quick: None) -> None:
    async def fail(_: asyncio.Event) -> None:
        raise OSError("out of luck")

    api = Api()
    with pytest.raises(OSError, match="out of luck"):
        await leader_election.lead(fail, _lease(api, "one"), WriteGuard(), Health(), asyncio.Event())
    assert await _lease(api, "two").hold()


@run
async def test_an_operator_blocks_its_own_writes_after_its_leader_lease_expires() -> None:
    clock = Clock()
    guard = WriteGuard(clock)
    kube, channels = KubeClient(None, guard), Channels(guard)  # type: ignore[arg-type]
    guard.extend(clock.now + RENEWAL_DEADLINE_SECONDS)
    assert guard.holds()
    clock.now += 3600  # the process was suspended
    with pytest.raises(KubeError, match="no longer holds"):
        await kube.delete(PODS, "default", "demo-1-0", "uid")
    with pytest.raises(KubeError, match="no longer holds"):
        await kube.evict("default", "demo-1-0", "uid")
    with pytest.raises(MemberError, match="no longer holds"):
        await channels.for_cluster("token").remove_member("127.0.0.1:1", 1, 2)


@run
async def test_a_candidate_whose_lease_write_conflicts_or_fails_does_not_become_leader(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    api = Api()
    failures = [KubeError(409, "AlreadyExists", ""), KubeError(0, "Unreachable", "no answer")]
    monkeypatch.setattr(api, "create", AsyncMock(side_effect=failures))
    lease = _lease(api, "candidate")
    assert not await lease.hold()
    with pytest.raises(KubeError, match="no answer"):
        await lease.hold()
    assert not lease.leader


@run
async def test_lease_renewals_continue_after_an_internal_error(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(leader_election, "RETRY_SECONDS", 0.01)
    api, working = Api(), Working()
    async with _operator(api, "one", working):
        await async_wait_until(lambda: working.active, seconds=10)
        with monkeypatch.context() as patch:
            patch.setattr(Lease, "hold", hold := AsyncMock(side_effect=ZeroDivisionError))
            await async_wait_until(lambda: hold.await_count >= 2, seconds=10)
