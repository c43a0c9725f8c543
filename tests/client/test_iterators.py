"""Loops over an asyncio watch that was never entered as a context manager."""

import asyncio
import gc
from contextlib import suppress

import pytest
from raftkv_client import Compacted, Put, aio, iterators

from tests.support.client.clusters import compact, endpoints, watchers
from tests.support.polling import TIMEOUT_SECONDS, async_wait_until

pytestmark = pytest.mark.slow


@pytest.fixture
def run(three, client, caplog):
    """A function that passes an asyncio client to a coroutine function, and runs it."""

    async def main(test):
        async with asyncio.timeout(TIMEOUT_SECONDS), aio.Client(endpoints(three)) as made:
            await test(made)

    yield lambda test: asyncio.run(main(test))
    assert not [record for record in caplog.get_records("call") if record.name == "raftkv_client"]


async def until(condition):
    await async_wait_until(condition, TIMEOUT_SECONDS)


async def first(watch):
    async for event in watch:
        return event.kv
    raise AssertionError("the watch is closed")


async def started(watch):
    """Returns a task whose loop waits for an event."""
    task = asyncio.create_task(first(watch))
    await asyncio.sleep(0)
    await until(lambda: watch.connected)
    return task


def test_a_later_loop_resumes_without_a_gap_or_a_repeat(run, three):
    async def test(client):
        done = await client.txn(then=[Put("k/1", ""), Put("k/2", "")])
        watch = client.watch_prefix("k/", start_revision=done.revision)
        for number in range(1, 5):
            assert (await first(watch)).key == b"k/%d" % number
            await until(lambda: not watch.connected and not watchers(three))
            await client.put(f"k/{number + 2}", "")

    run(test)


def test_a_later_loop_raises_compacted_if_its_revision_is_gone(run, three):
    async def test(client):
        watch = client.watch("k")
        (await started(watch)).cancel()
        await until(lambda: not watch.connected)
        compact(three, [(await client.put("k", "v")).revision for _ in range(3)][-1])
        with pytest.raises(Compacted):
            await first(watch)

    run(test)


def test_a_loop_that_is_left_before_the_first_response_still_fixes_the_start_revision(run):
    async def test(client):
        await client.get("k")
        watch = client.watch("k")
        with pytest.raises(TimeoutError):
            async with asyncio.timeout(0):
                await first(watch)
        await until(lambda: len(asyncio.all_tasks()) == 1)
        await client.put("k", "between the loops")
        assert (await first(watch)).value == b"between the loops"

    run(test)


def test_an_entered_watch_stays_connected_between_loops(run):
    async def test(client):
        async with client.watch("k") as watch:
            await client.put("k", "v")
            await first(watch)
            await asyncio.sleep(0.01)
            assert watch.connected

    run(test)


@pytest.mark.parametrize("reader", [first, anext], ids=["loop", "anext"])
def test_a_late_cleanup_or_a_cancellation_disturbs_no_other_reader(run, reader):
    async def test(client):
        watch = client.watch("k")
        late, cancelled = aiter(watch), await started(watch)
        reading = asyncio.ensure_future(reader(watch))
        stream = watch._resumable._stream
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(anext(watch), 0.01)
        cancelled.cancel()
        del late
        await asyncio.to_thread(gc.collect, 0)
        assert watch.connected and watch._resumable._stream is stream
        await client.put("k", "v")
        assert await reading

    run(test)


def test_two_readers_receive_the_two_events_of_one_response(run):
    async def test(client):
        watch = client.watch_prefix("k/")
        readers = [await started(watch), await started(watch)]
        await client.txn(then=[Put("k/1", ""), Put("k/2", "")])
        assert [kv.key for kv in await asyncio.gather(*readers)] == [b"k/1", b"k/2"]

    run(test)


def test_the_result_of_aiter_survives_a_cancelled_wait_and_is_a_watch(run):
    async def test(client):
        events = aiter(client.watch("k"))
        while not events.connected:
            with pytest.raises(TimeoutError):
                await asyncio.wait_for(anext(events), 0.02)
        revision = (await client.put("k", "v")).revision
        assert (await anext(events)).kv.mod_revision == events.revision == revision
        events.close()
        assert await anext(events, None) is None

    run(test)


async def poll(watch):
    """Returns the values that are available without a wait for the network."""
    values = []
    with suppress(TimeoutError):
        async with asyncio.timeout(0):
            async for event in watch:
                values.append(event.kv.value)
    await asyncio.sleep(0.01)
    return values


def test_loops_that_are_shorter_than_a_reconnection_receive_every_event(run, three):
    async def test(client):
        watch = client.watch("k", start_revision=(await client.put("k", "first")).revision)
        for value in (b"first", b"second"):
            delivered = watch.revision
            while not (values := await poll(watch)):
                assert watch.revision == delivered
            assert values == [value]
            await until(lambda: not watch.connected and not watchers(three) and len(asyncio.all_tasks()) == 1)
            await client.put("k", "second")

    run(test)


def test_loops_that_are_shorter_than_a_reconnection_raise_compacted(run, three):
    async def test(client):
        revisions = [(await client.put("k", "v")).revision for _ in range(3)]
        compact(three, revisions[-1])
        watch = client.watch("k", start_revision=revisions[0])
        with pytest.raises(Compacted):
            while True:
                assert not await poll(watch)

    run(test)


@pytest.mark.parametrize("iterator", [lambda watch: watch, aiter], ids=["watch", "aiter"])
def test_a_watch_that_nobody_reads_after_a_timeout_disconnects_and_resumes(run, three, monkeypatch, iterator):
    monkeypatch.setattr(iterators, "IDLE_SECONDS", 0.05)

    async def test(client):
        watch = iterator(client.watch("k", start_revision=(await client.put("other", "")).revision))
        for value in (b"first", b"second"):
            waiting = asyncio.ensure_future(anext(watch))
            await asyncio.sleep(0)
            await until(lambda: watch.connected)
            waiting.cancel()
            await until(lambda: not watch.connected and not watchers(three))
            await client.put("k", value)
            assert (await anext(watch)).kv.value == value

    run(test)


def test_a_watch_disconnects_after_its_last_anext_but_not_during_the_body_of_a_loop(run, three, monkeypatch):
    monkeypatch.setattr(iterators, "IDLE_SECONDS", 0.01)

    async def test(client):
        watch = client.watch("k", start_revision=(await client.put("k", "first")).revision)
        await anext(watch)
        await until(lambda: not watch.connected and not watchers(three))
        await client.put("k", "second")
        async for event in watch:
            await asyncio.sleep(0.05)
            assert event.kv.value == b"second" and watch.connected
            break

    run(test)


def test_rare_and_short_calls_of_anext_receive_an_event(run, monkeypatch):
    monkeypatch.setattr(iterators, "IDLE_SECONDS", 0)

    async def test(client):
        watch = client.watch("k", start_revision=(await client.put("k", "v")).revision)
        while True:
            with suppress(TimeoutError):
                async with asyncio.timeout(0):
                    assert (await anext(watch)).kv.value == b"v"
                    return
            await asyncio.sleep(0.01)

    run(test)
