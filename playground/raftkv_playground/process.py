"""Logging setup and signal handling that the playground's processes share."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import signal
import sys
from collections.abc import Coroutine
from typing import Any


def log_to_stderr(component: str, level: str = "INFO") -> None:
    logging.basicConfig(
        stream=sys.stderr,
        level=level.upper(),
        format=f"%(asctime)s.%(msecs)03d %(levelname).1s {component}: %(message)s",
        datefmt="%H:%M:%S",
        force=True,
    )


async def stop_on_signals(work: Coroutine[Any, Any, None]) -> None:
    """Runs ``work`` to completion. On SIGTERM or SIGINT, cancels it and waits for its cleanup."""
    task = asyncio.ensure_future(work)
    loop = asyncio.get_running_loop()
    for number in (signal.SIGTERM, signal.SIGINT):
        loop.add_signal_handler(number, task.cancel)
    try:
        with contextlib.suppress(asyncio.CancelledError):
            await task
    finally:
        for number in (signal.SIGTERM, signal.SIGINT):
            loop.remove_signal_handler(number)
