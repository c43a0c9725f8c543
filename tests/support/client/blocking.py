"""Gives the asyncio client the synchronous API, so that one test covers both clients."""

from __future__ import annotations

import asyncio
import inspect
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

from raftkv_client import aio

from tests.support.polling import TIMEOUT_SECONDS


class Blocking:
    """A proxy that runs an object's methods on an event loop in another thread."""

    def __init__(self, subject: Any, loop: asyncio.AbstractEventLoop) -> None:
        self._subject, self._loop = subject, loop

    def __getattr__(self, name: str) -> Any:
        found = getattr(self._subject, name)
        return Blocking(found, self._loop) if callable(found) else self._wrap(found)

    def __call__(self, *arguments: Any, **options: Any) -> Any:
        async def run() -> Any:
            result = self._subject(*arguments, **options)
            return await result if inspect.isawaitable(result) else result

        return self._wrap(asyncio.run_coroutine_threadsafe(run(), self._loop).result(2 * TIMEOUT_SECONDS))

    def _wrap(self, value: Any) -> Any:
        return Blocking(value, self._loop) if type(value).__module__ == aio.__name__ else value

    def __enter__(self) -> Any:
        return self.__aenter__()

    def __exit__(self, *error: object) -> None:
        self.__aexit__(*error)

    def __contains__(self, item: object) -> bool:
        return item in self._subject

    def __next__(self) -> Any:
        return self.__anext__()


@contextmanager
def blocking_aio_client() -> Iterator[Callable[..., Any]]:
    """Runs an event loop, and returns a replacement for the class `Client`."""
    with asyncio.Runner(loop_factory=asyncio.new_event_loop) as runner:
        loop = runner.get_loop()
        thread = threading.Thread(target=loop.run_forever, daemon=True)
        thread.start()
        try:
            yield Blocking(aio.Client, loop)
        finally:
            loop.call_soon_threadsafe(loop.stop)
            thread.join()
