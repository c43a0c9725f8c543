"""Keeps a bug in one watch event or background task from affecting the others, or from going unnoticed."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from itertools import count
from typing import Final

from raftkv_operator import metrics
from raftkv_operator.api.backoff import backoff_seconds

log = logging.getLogger(__name__)

FIRST_RESTART_SECONDS: Final = 0.1
MAX_RESTART_SECONDS: Final = 5.0
"""The maximum delay before a task starts again. It is short, because the Lease and the liveness probe need tasks."""


@contextmanager
def contained(source: str) -> Iterator[None]:
    """Logs and counts an exception instead of raising it."""
    try:
        yield
    except Exception:
        metrics.INTERNAL_ERRORS.labels(source).inc()
        log.exception("continuing after an internal error in %s", source)


async def keep_running(source: str, task: Callable[..., Awaitable[None]], *arguments: object) -> None:
    """Runs a task until it returns or is cancelled, and starts it again with backoff after an exception."""
    for failures in count(1):
        with contained(source):
            await task(*arguments)
            return
        await asyncio.sleep(backoff_seconds(failures, FIRST_RESTART_SECONDS, MAX_RESTART_SECONDS))
