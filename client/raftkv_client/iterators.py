"""The lifetime of the stream behind an asynchronous iterator.

A web framework cancels a handler whose client has disconnected, and never closes the iterator that the handler was
looping over. Python has no hook for the end of an `async for` either. Each loop therefore gets its own copy of the
iterator. Only the interpreter refers to that copy, and frees it as soon as the loop is left. Once no loop and no wait
remains, an iterator that was never entered as a context manager suspends its stream. The next wait resumes it.

Nothing marks the last of a series of `anext()` calls, and a reference cycle may keep its iterator until a garbage
collection. The stream is therefore also suspended if no wait follows such a call within `IDLE_SECONDS`. An `async for`
keeps its stream however long its body takes, because a compaction could prevent it from resuming.

A program may poll with loops that time out before the stream has reconnected, and would then never receive an event.
If a resumed loop is cancelled, a background task therefore prefetches the next events before the stream is suspended.

An asynchronous generator would not do, because a cancelled `anext()` finishes it for all later calls.
"""

from __future__ import annotations

import asyncio
import copy
import weakref
from collections.abc import Callable
from contextlib import suppress
from typing import Generic, Protocol, Self, TypeVar

from raftkv_client.steps import Flow
from raftkv_client.tasks import Tasks

T_co = TypeVar("T_co", covariant=True)
PREFETCH_SECONDS = 1.0
"""Maximum duration of a prefetch. etcd sends the past events of a new watch after up to 0.1 seconds."""
IDLE_SECONDS = 3.0


class Source(Protocol[T_co]):
    """A watch, or an observer of an election."""

    def next(self) -> Flow[T_co | None]: ...

    def prefetch(self) -> Flow[None]: ...

    def suspend(self) -> None: ...

    def close(self) -> None: ...


class _Readers(Generic[T_co]):
    """The loops and waits that share one source."""

    def __init__(self, tasks: Tasks, source: Source[T_co]) -> None:
        self._tasks = tasks
        self._source = source
        self._reading = asyncio.Lock()
        """Held by one wait at a time. A second wait on the stream would miss the events that the first has buffered."""
        self._prefetch: asyncio.Task[None] | None = None
        self._idle_timer: asyncio.TimerHandle | None = None
        self._was_suspended = False
        self._needs_prefetch = False
        """Whether the last wait was cancelled, and followed a suspension."""
        self._count = 0
        self.is_entered = False

    def join(self) -> None:
        """Adds a reader. It takes over from a prefetch, because only one flow may advance the source."""
        self._count += 1
        prefetch, self._prefetch = self._prefetch, None
        if prefetch is not None:
            prefetch.cancel()
        if self._idle_timer is not None:
            self._idle_timer.cancel()

    async def next(self) -> T_co | None:
        self._tasks.owner.check()
        self.join()
        self._needs_prefetch = is_cancelled = False
        loop = asyncio.get_running_loop()
        try:
            async with self._reading:
                return await self._tasks.run(self._source.next())
        except asyncio.CancelledError:
            self._needs_prefetch = self._was_suspended and self._tasks.event_loop is not None
            is_cancelled = True
            raise
        finally:
            self._count -= 1
            is_bare_call = is_cancelled or not self._count  # An `async for` does not continue after a cancellation.
            if is_bare_call and not (self.is_entered or loop.is_closed()):
                if self._idle_timer is not None:
                    self._idle_timer.cancel()
                self._idle_timer = loop.call_later(IDLE_SECONDS, self._release)

    def leave(self) -> None:
        self._count -= 1
        if not self._count:
            self._release()

    def _release(self) -> None:
        """Suspends the stream, unless a context, a wait or a prefetch uses it."""
        if self.is_entered or self._reading.locked() or self._prefetch is not None:
            return
        if self._needs_prefetch and not self._tasks.closed:
            self._needs_prefetch = False
            prefetch = self._prefetch = self._tasks.start_endless(self._source.prefetch(), "raftkv-prefetch")
            timer = prefetch.get_loop().call_later(PREFETCH_SECONDS, prefetch.cancel)
            prefetch.add_done_callback(lambda _: timer.cancel())
            prefetch.add_done_callback(self._prefetched)
        else:
            self._was_suspended = True
            self._source.suspend()

    def _prefetched(self, prefetch: asyncio.Task[None]) -> None:
        if prefetch is self._prefetch:
            self._prefetch = None
            self._release()


def _when_freed(subject: object, tasks: Tasks, callback: Callable[[], None]) -> None:
    """Schedules `callback` on the event loop once `subject` is freed, which can happen in any thread."""

    def schedule() -> None:
        if tasks.event_loop is None:  # No stream exists yet.
            callback()
        else:
            with suppress(RuntimeError):  # The event loop is closed.
                tasks.event_loop.call_soon_threadsafe(callback)

    weakref.finalize(subject, schedule).atexit = False


class StreamIterator(Generic[T_co]):
    """An asynchronous iterator that holds a stream only while the application can still read from it."""

    def __init__(self, tasks: Tasks, source: Source[T_co]) -> None:
        self._tasks = tasks
        self._readers = _Readers(tasks, source)
        self._original: Self | None = None
        """In a loop's copy, the iterator that the application has created. Freeing that iterator closes the source."""
        _when_freed(self, tasks, source.close)

    def __aiter__(self) -> Self:
        own = copy.copy(self)
        own._original = self
        self._readers.join()
        _when_freed(own, self._tasks, self._readers.leave)
        return own

    async def __anext__(self) -> T_co:
        try:
            item = await self._readers.next()
        finally:
            del self  # The traceback of a cancellation would keep the iterator until the next garbage collection.
        if item is None:
            raise StopAsyncIteration
        return item
