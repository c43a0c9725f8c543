"""Answers `/metrics`. The event loop copies the values, and a worker formats them, which takes milliseconds."""

from __future__ import annotations

from collections.abc import Callable
from email.utils import formatdate
from functools import partial
from queue import Full
from typing import Final

from prometheus_client import CONTENT_TYPE_LATEST

from raftkv_node.api.http import TEXT, HttpReply
from raftkv_node.server.metrics.collector import Values, render
from raftkv_node.server.runtime.faults import contain
from raftkv_node.server.services.host import NodeContext
from raftkv_node.server.services.metric_values import start_scrape

MAX_WAITING_SCRAPES: Final = 10_000
BUSY: Final = HttpReply(503, TEXT, b"too many requests\n")
FAILED: Final = HttpReply(500, TEXT, b"cannot collect the metrics; see the member's log\n")


def render_metrics(values: Values) -> HttpReply:
    """Returns the response. As in etcd, it has the member's time, from which a client can derive the uptime."""
    return HttpReply(200, CONTENT_TYPE_LATEST, render(values), (("date", formatdate(usegmt=True)),))


class Scrapes:
    """Runs one scrape at a time. Requests that arrive meanwhile share the next one, which bounds the copying."""

    def __init__(self, node: NodeContext) -> None:
        self._node = node
        self._waiting: list[int] = []
        self._is_running = False

    def add(self, call_id: int) -> None:
        if len(self._waiting) >= MAX_WAITING_SCRAPES:
            self._reply([call_id], BUSY)
            return
        self._waiting.append(call_id)
        if not self._is_running:
            self._start_next()

    def _start_next(self) -> None:
        call_ids, self._waiting, self._is_running = self._waiting, [], False
        if not call_ids:
            return
        try:
            self._node.workers.submit(partial(self._finish, call_ids, start_scrape(self._node)))
            self._is_running = True
        except Full:
            self._reply(call_ids, BUSY)
        except Exception as error:
            self._fail(call_ids, error)

    def _finish(self, call_ids: list[int], complete: Callable[[], Values]) -> None:
        """Formats and sends the response. Runs on a worker thread."""
        try:
            self._reply(call_ids, render_metrics(complete()))
        except Exception as error:
            self._fail(call_ids, error)
        self._node.workers.done.append(self._start_next)

    def _fail(self, call_ids: list[int], error: Exception) -> None:
        self._reply(call_ids, FAILED)
        contain(self._node.workers, "metrics", error)

    def _reply(self, call_ids: list[int], reply: HttpReply) -> None:
        for call_id in call_ids:
            self._node.engine.http_reply(call_id, reply.status, reply.content_type, reply.body, reply.headers)
