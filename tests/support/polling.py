"""Waits for a condition by polling. A suite that needs other defaults wraps these functions."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable
from typing import TypeVar

T = TypeVar("T")
TIMEOUT_SECONDS = 60.0


def wait_until(
    what: str,
    condition: Callable[[], T],
    seconds: float = TIMEOUT_SECONDS,
    *,
    interval_seconds: float = 0.05,
    retry_on: tuple[type[Exception], ...] = (),
    failure: Callable[[str], BaseException] = AssertionError,
) -> T:
    """Calls `condition` until it returns a true value, and returns that value.

    An exception in `retry_on` counts as a false value. After `seconds`, raises `failure` with a message that includes
    `what` and the last such exception.
    """
    deadline = time.monotonic() + seconds
    last_error = ""
    while True:
        try:
            if value := condition():
                return value
        except retry_on as error:
            last_error = f" (last error: {error})"
        if time.monotonic() >= deadline:
            raise failure(f"waited {seconds:g} s for {what}{last_error}")
        time.sleep(interval_seconds)


async def async_wait_until(condition: Callable[[], object], seconds: float, interval_seconds: float = 0.005) -> None:
    """Runs the event loop until `condition` returns a true value. Raises AssertionError after `seconds`."""
    deadline = time.monotonic() + seconds
    while not condition():
        assert time.monotonic() < deadline, f"waited {seconds:g} s for the condition"
        await asyncio.sleep(interval_seconds)
