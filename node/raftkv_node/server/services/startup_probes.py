"""Answers liveness probes on the metrics port while a member loads a large database.

A member reads its whole database before it serves. A startup probe allows a fixed time for that, which is too short for
tens of gigabytes on a slow disk. The member would be killed and start over forever. During a long start, `/livez`
therefore succeeds for as long as the start makes progress. Every other request fails, so the member is not ready.

The process's page faults are the measure of progress. Reading the mapped file and building the index both cause them,
and a process that is stuck on its disk causes none.
"""

from __future__ import annotations

import contextlib
import resource
import threading
from collections.abc import Callable, Iterator
from dataclasses import replace
from time import monotonic
from typing import Final

from raftkv_node import _engine
from raftkv_node.api.http import TEXT
from raftkv_node.config.node_config import NodeConfig
from raftkv_node.store.backend import install
from raftkv_node.store.backend.schema import DATA_FILE
from raftkv_node.util.threads import side_job

LARGE_BYTES: Final = 1 << 30
"""The database size from which probes are answered during the start. A smaller one loads in time on any usable disk."""
SLOW_START_SECONDS: Final = 300.0
"""`/livez` fails until the start has taken this long, which is half of the operator's startup probe. A success ends the
startup probe, and the liveness probe that follows it tolerates only short pauses."""
STALL_SECONDS: Final = 300.0
"""`/livez` fails again after this time without progress."""
MIN_PROGRESS_FAULTS: Final = 100
"""The page faults that count as progress. Answering probes may cause a few."""


class StartupProgress:
    """Decides from the elapsed time and the page faults whether a starting member counts as alive."""

    def __init__(self, now: float, faults: int) -> None:
        self._started_at = self._progressed_at = now
        self._faults = faults

    def is_alive(self, now: float, faults: int) -> bool:
        """Records the current number of page faults, and returns whether `/livez` succeeds."""
        if faults - self._faults >= MIN_PROGRESS_FAULTS:
            self._progressed_at, self._faults = now, faults
        return now - self._started_at >= SLOW_START_SECONDS and now - self._progressed_at < STALL_SECONDS


@contextlib.contextmanager
def listening_during_start(
    config: NodeConfig, engine: _engine.Engine, listen: Callable[[NodeConfig, _engine.Engine], None]
) -> Iterator[None]:
    """Binds all ports of `engine` with `listen`, around a block that loads the database.

    If the database is large, a temporary engine serves the metrics port until the block ends. The member's own engine
    cannot start yet, because it would accept peers and clients.
    """
    if not config.listen_metrics_urls or _database_bytes(config) < LARGE_BYTES:
        listen(config, engine)
        yield
        return
    metrics_only = replace(config, listen_client_urls=(), listen_client_http_urls=(), listen_peer_urls=())
    listen(replace(config, listen_metrics_urls=()), engine)
    temporary, loaded = _engine.Engine(), threading.Event()
    listen(metrics_only, temporary)
    temporary.start()
    thread = side_job("startup-probes", lambda: _answer(temporary, loaded))
    thread.start()
    try:
        yield
    finally:
        loaded.set()
        temporary.wake()
        thread.join()
        temporary.shutdown(0.0)
    listen(metrics_only, engine)


def _database_bytes(config: NodeConfig) -> int:
    """Returns the size of the backend, or of a snapshot that is about to replace it, whichever is larger."""
    sizes = [0]
    for name in (install.BACKEND, install.COMPLETE):
        with contextlib.suppress(OSError):
            sizes.append((config.data_dir / name / DATA_FILE).stat().st_size)
    return max(sizes)


def _page_faults() -> int:
    usage = resource.getrusage(resource.RUSAGE_SELF)
    return usage.ru_minflt + usage.ru_majflt


def _answer(engine: _engine.Engine, loaded: threading.Event) -> None:
    progress = StartupProgress(monotonic(), _page_faults())
    while not loaded.is_set():
        events = engine.poll(1.0).events
        is_alive = progress.is_alive(monotonic(), _page_faults())
        for _, call_id, _, target, *_ in (event for event in events if event[0] == _engine.EV_HTTP):
            if is_alive and target.partition("?")[0] == "/livez":
                engine.http_reply(call_id, 200, TEXT, b"ok\n")
            else:
                engine.http_reply(call_id, 503, TEXT, b"the member is loading its database\n")
