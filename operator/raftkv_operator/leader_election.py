"""Leader election among operator replicas. Only the holder of the Lease acts, and the others wait to take over.

An operator that loses the Lease stops making changes immediately (``act.guard``), closes its watches and returns
to waiting.
"""

from __future__ import annotations

import asyncio
import logging
import random
import time
from collections.abc import Awaitable, Callable

from raftkv_operator import handlers, metrics
from raftkv_operator.clients.lease import RENEWAL_DEADLINE_SECONDS, RETRY_SECONDS, Lease
from raftkv_operator.clients.write_guard import WriteGuard
from raftkv_operator.internal_errors import keep_running
from raftkv_operator.observe.interfaces import KubeError
from raftkv_operator.watches import forward_stop, install_signal_handlers, run_until_stopped

log = logging.getLogger(__name__)

Serve = Callable[[asyncio.Event], Awaitable[None]]
"""The operator's main function. It runs until the event is set or a signal arrives."""


async def lead(serve: Serve, lease: Lease, guard: WriteGuard, health: handlers.Health, stop: asyncio.Event) -> None:
    """Runs `serve` whenever this operator holds the Lease, until `stop` is set or a signal arrives."""
    guard.withdraw()
    while True:
        install_signal_handlers(stop)
        if not await run_until_stopped(stop, _acquire(lease, guard, health)):
            return
        log.info("acquired the Lease %s", lease)
        metrics.LEADER.set(1)
        ended = asyncio.Event()
        helpers = [
            asyncio.create_task(coroutine)
            for coroutine in (keep_running("lease", _renew, lease, guard, ended), forward_stop(stop, ended))
        ]
        try:
            await serve(ended)
        finally:
            for helper in helpers:
                helper.cancel()
            metrics.LEADER.set(0)
            kept = guard.holds()
            guard.withdraw()
            if kept:
                await _release(lease)
        if kept:  # the Lease was still held, so `serve` returned because of a shutdown request
            return
        metrics.forget_clusters()
        metrics.NAMESPACE_WATCHED.clear()
        log.warning("lost the Lease %s; waiting to acquire it again", lease)


async def _acquire(lease: Lease, guard: WriteGuard, health: handlers.Health) -> None:
    """Waits until this operator acquires the Lease.

    While waiting, the process reports itself as ready, unless its requests for the Lease fail.
    """
    while True:
        began = time.monotonic()
        try:
            held, health.waiting = await lease.hold(), ""
        except KubeError as error:
            if str(error) != health.waiting:
                log.warning("waiting for the Lease %s: %s", lease, error)
            held, health.waiting = False, str(error)
        health.standby = (
            "" if held or health.waiting else f"standing by: {lease.leader or 'another operator'} holds the Lease"
        )
        if held:
            guard.extend(began + RENEWAL_DEADLINE_SECONDS)
            return
        await asyncio.sleep(RETRY_SECONDS * random.uniform(0.8, 1.0))


async def _renew(lease: Lease, guard: WriteGuard, ended: asyncio.Event) -> None:
    """Renews the Lease periodically. Sets `ended` when the renewal deadline passes or another operator holds it."""
    while guard.holds():
        await asyncio.sleep(RETRY_SECONDS)
        began = time.monotonic()
        try:
            async with asyncio.timeout(RENEWAL_DEADLINE_SECONDS / 2):
                held = await lease.hold()
        except (KubeError, TimeoutError) as error:
            log.warning("cannot renew the Lease %s: %s", lease, str(error) or "timed out")
            continue
        if held:
            guard.extend(began + RENEWAL_DEADLINE_SECONDS)
        elif lease.held_by_other():
            guard.withdraw()
    ended.set()


async def _release(lease: Lease) -> None:
    try:
        await lease.release()
    except KubeError as error:
        log.info("cannot release the Lease %s, so it will expire instead: %s", lease, error)
