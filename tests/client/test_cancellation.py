"""Cancels every public coroutine and iterator of the asyncio client at each of its awaits.

`task.cancel()` interrupts one await. A cancel scope of AnyIO also interrupts every later await, including those of a
cleanup. The garbage collector is disabled and the exception is kept, so nothing is released by luck.
"""

import asyncio
import gc
import inspect
import itertools
import random
import time
import types
from contextlib import suppress

import anyio
import pytest
from raftkv_client import DeadlineExceeded, Put, aio
from raftkv_node.pb import rpc_pb2, rpc_pb2_grpc

from tests.support.client.clusters import endpoints, members, watchers
from tests.support.polling import TIMEOUT_SECONDS, async_wait_until
from tests.support.server.processes import channel

pytestmark = pytest.mark.slow
TTL = 600
KEPT = []
"""Iterators that the application still refers to. A scenario's local variables would be freed with its frame."""


async def requests(client):
    revision = await client.create("data/new", "v") or 0
    await client.replace("data/new", "w", revision)
    await client.remove("data/new", revision)
    await client.put("data/k", "v")
    await client.modify("data/k", lambda _: "w")
    await client.txn(then=[Put("data/k", "x")])
    await client.ping()
    await client.get("data/k")
    await client.get_prefix("data/")
    await client.get_range("data/a", "data/z")
    await client.leader("office")
    await client.delete("data/k")
    await client.delete_prefix("data/")


async def manual_lease(client):
    lease = await client.grant(TTL)
    await client.renew(lease)
    await client.time_to_live(lease)
    await client.revoke(lease)


async def lease(client):
    async with client.lease(TTL) as opened:
        await client.put("locks/registration", "v", lease=opened)
    await opened.open()
    try:
        with suppress(TimeoutError):
            async with asyncio.timeout(0.001):
                await opened.lost.wait()
    finally:
        await opened.close()


async def lock(client):
    async with client.lock("locks/l", ttl=TTL):
        waiter = client.lock("locks/l", ttl=TTL, timeout=0.03)
        with suppress(DeadlineExceeded):
            await waiter.acquire()
        await waiter.release()


async def election(client):
    async with client.elect("locks/e", "v", ttl=TTL) as leadership, client.leaders("locks/e") as leaders:
        await anext(leaders)
        await leadership.proclaim("w")
        await anext(leaders)


async def loop_over_leaders(client):
    async with client.elect("locks/e", "v", ttl=TTL) as leadership:
        KEPT.append(leaders := client.leaders("locks/e"))
        async for leader in leaders:
            if leader.value == b"w":
                break
            await leadership.proclaim("w")


async def entered_watch(client):
    KEPT.append(watch := client.watch("data/k"))
    async with watch:
        await client.put("data/k", "v")
        async for _ in watch:
            break


async def loop_over_watch(client):
    KEPT.append(watch := client.watch_prefix("data/", start_revision=(await client.put("data/k", "v")).revision))
    for _ in range(2):
        async for _ in watch:
            await client.put("data/k", "w")
            break
        await asyncio.sleep(0)
    KEPT.append(quiet := client.watch("quiet", timeout=0.03))
    with suppress(DeadlineExceeded):
        async for _ in quiet:
            pass


async def single_wait(client):
    await anext(client.watch("data/k", start_revision=(await client.put("data/k", "v")).revision))


async def cache(client):
    async with client.cache("data/") as cached:
        before = cached.snapshot()
        await cached.wait_for_revision((await client.put("outside", "v")).revision)
        await client.put("data/k", "v")
        await cached.wait_for_change(before)
        with suppress(DeadlineExceeded):
            await cached.wait_for_change(timeout=0.001)


async def own_client(client):
    async with aio.Client(client.endpoint) as own, own.lock("locks/l", ttl=TTL):
        await own.cache("data/").open()
    assert not await client.get_prefix("locks/")


SCENARIOS = [requests, manual_lease, lease, lock, election, loop_over_leaders]
SCENARIOS += [entered_watch, loop_over_watch, single_wait, cache, own_client]


def test_the_scenarios_call_every_public_coroutine():
    classes = (aio.Client, aio.Watch, aio.Cache, aio.Lease, aio.Lock, aio.Leadership, aio.Leaders)
    coroutines = {name for kind in classes for name, _ in inspect.getmembers(kind, inspect.iscoroutinefunction)}
    called = {name for scenario in SCENARIOS for name in scenario.__code__.co_names}
    assert {name for name in coroutines if not name.startswith("_")} <= called


@types.coroutine
def observed(coroutine, on_await):
    """Runs a coroutine, and passes each future that it awaits to `on_await`."""
    resume, value = coroutine.send, None
    while True:
        try:
            awaited = resume(value)
        except StopIteration:
            return
        on_await(awaited)
        try:
            resume, value = coroutine.send, (yield awaited)
        except asyncio.CancelledError as error:
            resume, value = coroutine.throw, error


async def cancel_at(position, coroutine, style, delay_seconds):
    """Returns the cancellation, or None if the coroutine has finished first.

    Without a delay, the cancellation arrives when the awaited future is done, but before the task resumes.
    """
    scope, positions, caught = anyio.CancelScope(), itertools.count(), []

    def cancel(*_):
        (scope if style == "anyio" else task).cancel()

    def on_await(future):
        if next(positions) != position:
            return
        if delay_seconds is None and future is not None:
            future.add_done_callback(cancel)
        else:
            asyncio.get_running_loop().call_later(delay_seconds or 0, cancel)

    async def run():
        with scope:
            try:
                await observed(coroutine, on_await)
            except asyncio.CancelledError as error:
                caught.append(error)
                raise

    task = asyncio.create_task(run())
    await asyncio.wait([task], timeout=TIMEOUT_SECONDS)
    assert task.cancelled() or task.result() is None
    return caught[0] if caught else None, next(positions) > position


@pytest.fixture(scope="module")
def one(tmp_path_factory):
    with members(tmp_path_factory.mktemp("cancellation"), 1) as made:
        yield made


@pytest.fixture
def leases(one):
    """A function that lists the member's leases."""
    with channel(endpoints(one)[0]) as connection:
        stub = rpc_pb2_grpc.LeaseStub(connection)
        yield lambda: [found.ID for found in stub.LeaseLeases(rpc_pb2.LeaseLeasesRequest(), timeout=30).leases]


@pytest.fixture(autouse=True)
def without_garbage_collection():
    gc.disable()
    yield
    gc.enable()
    KEPT.clear()


@pytest.mark.parametrize("style", ["asyncio", "anyio"])
@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.long) for seed in range(1, 6))])
def test_a_cancellation_at_any_await_leaves_no_watch_lease_lock_or_task(one, leases, style, seed, caplog):
    delays = random.Random(seed)

    async def check(client, scenario, known_leases):
        await async_wait_until(lambda: len(asyncio.all_tasks()) == 1, TIMEOUT_SECONDS, 0.001)
        assert not await client.get_prefix("locks/")
        await async_wait_until(lambda: not watchers(one), TIMEOUT_SECONDS)
        assert scenario is manual_lease or set(leases()) <= known_leases

    async def main():
        async with aio.Client(endpoints(one)) as client:
            for scenario in SCENARIOS:
                for position in itertools.count():
                    known_leases = set(leases())
                    for delay_seconds in (delays.choice((0, delays.uniform(0, 0.001))), None):
                        print(scenario.__name__, position, delay_seconds)
                        cancellation, was_reached = await cancel_at(position, scenario(client), style, delay_seconds)
                        is_certain = (
                            was_reached and delay_seconds is None and style == "asyncio"
                        )  # AnyIO skips that await.
                        assert cancellation or not is_certain, "the cancellation was swallowed"
                        await check(client, scenario, known_leases)
                    if not was_reached:
                        assert position > 1
                        break

    asyncio.run(main())
    assert not caplog.messages


def test_a_cancelled_scope_closes_its_client_only_after_the_release(one):
    """The event loop stops right after the scope, as when a process exits."""

    async def hold():
        with anyio.CancelScope() as scope:
            async with aio.Client(endpoints(one)) as client, client.lock("locks/l", ttl=TTL):
                scope.cancel()
                await anyio.sleep_forever()
        assert scope.cancelled_caught and len(asyncio.all_tasks()) == 1

    async def read():
        async with aio.Client(endpoints(one)) as client:
            return await client.get_prefix("locks/")

    asyncio.run(hold())
    assert not asyncio.run(read())


@pytest.mark.parametrize("nesting", [0, 3])
def test_closing_a_client_right_after_cancelling_a_holder_releases_the_lock(one, leases, nesting):
    """The holder has not run since its cancellation, as when uvicorn's graceful shutdown times out."""

    async def hold(client, acquired, depth):
        if depth:
            async with anyio.create_task_group() as group:
                group.start_soon(hold, client, acquired, depth - 1)
        else:
            async with client.lock(f"locks/{nesting}", ttl=TTL):
                acquired.set()
                await anyio.sleep_forever()

    async def main():
        async with asyncio.timeout(TIMEOUT_SECONDS), aio.Client(endpoints(one)) as client:
            holder = asyncio.create_task(hold(client, acquired := asyncio.Event(), nesting))
            await acquired.wait()
            holder.cancel()

    known_leases = set(leases())
    asyncio.run(main())
    assert set(leases()) <= known_leases


def test_closing_a_client_waits_only_its_timeout_for_a_release_that_hangs(fake):
    async def main():
        fake.hanging = {"LeaseRevoke"}
        with anyio.CancelScope() as scope:
            async with aio.Client(fake.endpoint) as client, client.lease(TTL):
                client._members.timeout = 0.5
                scope.cancel()
        assert fake.calls["LeaseRevoke"] == 1

    begin = time.monotonic()
    asyncio.run(main())
    assert time.monotonic() - begin < TIMEOUT_SECONDS / 2
