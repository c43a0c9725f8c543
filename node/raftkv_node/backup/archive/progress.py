"""The archiver's progress, and the HTTP server that publishes it as metrics and at `/status`."""

from __future__ import annotations

import json
import socket
import threading
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from time import time
from typing import Any
from wsgiref.simple_server import WSGIRequestHandler, make_server

from prometheus_client.core import CollectorRegistry, CounterMetricFamily, GaugeMetricFamily, Metric
from prometheus_client.exposition import ThreadingWSGIServer, make_wsgi_app

from raftkv_node.util.threads import side_job

from .catalogue import format_time


@dataclass(frozen=True, slots=True)
class Restorable:
    """The newest point that can be restored. Times are Unix milliseconds."""

    revision: int
    time: int
    """Every write that was acknowledged by this time is included."""
    snapshot_time: int


@dataclass(frozen=True, slots=True)
class Failure:
    """An error. `of` is `cluster` or `storage`."""

    of: str
    message: str
    time: int


@dataclass(frozen=True, slots=True)
class DrillResults:
    """The last successful drill, and the failure since then, if any. A time of 0 means never."""

    success_time: int = 0
    success_revision: int = 0
    failure_time: int = 0
    failure_message: str = ""
    consecutive_failures: int = 0


@dataclass(slots=True, eq=False)
class Progress:
    """The archiver's status. The archiver and the drill write it, and the HTTP server reads it.

    Related values are replaced together.
    """

    cluster_id: int = 0
    restorable: Restorable | None = None
    error: Failure | None = None
    internal_errors: int = 0
    failures: dict[str, int] = field(default_factory=lambda: dict.fromkeys(("cluster", "storage"), 0))
    repairs: int = 0
    drill_every_seconds: float = 0.0
    """0 if drills are disabled."""
    drill: DrillResults = DrillResults()
    drills: dict[str, int] = field(default_factory=lambda: dict.fromkeys(("success", "failure"), 0))

    def document(self) -> dict[str, Any]:
        """Returns the body of `/status`."""
        newest, error, drill = self.restorable, self.error, self.drill
        success = {"time": format_time(drill.success_time), "revision": drill.success_revision}
        failure = {"time": format_time(drill.failure_time), "message": drill.failure_message}
        drill_document = {
            "every_seconds": self.drill_every_seconds,
            "last_success": success if drill.success_time else None,
            "last_failure": failure if drill.failure_time else None,
        }
        return {
            "cluster_id": f"{self.cluster_id:x}" if self.cluster_id else None,
            "restorable": newest is not None,
            "revision": newest.revision if newest else 0,
            "time": format_time(newest.time) if newest else None,
            "age_seconds": round(_age_seconds(newest.time), 1) if newest else None,
            "snapshot_time": format_time(newest.snapshot_time) if newest else None,
            "error": {"of": error.of, "message": error.message, "time": format_time(error.time)} if error else None,
            "drill": drill_document if self.drill_every_seconds else None,
        }

    def report_thread(self, failure: threading.ExceptHookArgs) -> None:
        """Counts and prints a thread's exception, as `threading.excepthook`."""
        self.internal_errors += 1
        threading.__excepthook__(failure)

    def collect(self) -> Iterator[Metric]:
        """Yields the metrics, as a Prometheus collector."""
        newest, drill = self.restorable or Restorable(0, 0, 0), self.drill
        yield GaugeMetricFamily(
            "raftkv_archive_newest_age_seconds",
            "Age of the newest archived revision. Newer writes would be lost with the cluster",
            _age_seconds(newest.time),
        )
        yield GaugeMetricFamily(
            "raftkv_archive_snapshot_age_seconds",
            "Age of the newest snapshot in the archive",
            _age_seconds(newest.snapshot_time),
        )
        yield GaugeMetricFamily("raftkv_archive_revision", "The newest archived revision", newest.revision)
        yield _counters("raftkv_archive_failures", "Failed attempts, which are retried", "of", self.failures)
        yield CounterMetricFamily("raftkv_archive_repairs", "Repairs of missing or damaged files", self.repairs)
        yield CounterMetricFamily(
            "raftkv_archive_internal_errors", "Bugs after which a thread was restarted", self.internal_errors
        )
        if not self.drill_every_seconds:
            return
        yield GaugeMetricFamily(
            "raftkv_archive_drill_interval_seconds", "The value of --drill-every", self.drill_every_seconds
        )
        yield GaugeMetricFamily(
            "raftkv_archive_drill_last_success_timestamp_seconds",
            "Time of the last successful restore drill, or 0",
            drill.success_time / 1000,
        )
        yield GaugeMetricFamily(
            "raftkv_archive_drill_failing", "1 if the last restore drill failed", int(bool(drill.failure_time))
        )
        yield _counters("raftkv_archive_drills", "Restore drills since this process started", "result", self.drills)


def now_milliseconds() -> int:
    """Returns the Unix time in milliseconds."""
    return int(time() * 1000)


def _age_seconds(milliseconds: int) -> float:
    return max(0.0, time() - milliseconds / 1000) if milliseconds else float("inf")


def _counters(name: str, text: str, label: str, values: dict[str, int]) -> Metric:
    family = CounterMetricFamily(name, text, labels=[label])
    for value, number in values.items():
        family.add_metric([value], number)
    return family


class _QuietHandler(WSGIRequestHandler):
    timeout = 30

    def log_message(self, *_arguments: Any) -> None:
        """Requests are not logged."""


def serve(progress: Progress, host: str, port: int) -> None:
    """Serves `/status`, and the metrics at every other path, on a daemon thread. Raises `OSError`."""
    registry = CollectorRegistry()
    registry.register(progress)
    metrics = make_wsgi_app(registry)

    def application(environment: dict[str, Any], start_response: Any) -> Iterable[bytes]:
        if environment["PATH_INFO"] != "/status":
            body: Iterable[bytes] = metrics(environment, start_response)
            return body
        start_response("200 OK", [("Content-Type", "application/json")])
        return [json.dumps(progress.document()).encode()]

    family, _, _, _, address = socket.getaddrinfo(host, port, type=socket.SOCK_STREAM, flags=socket.AI_PASSIVE)[0]

    class Server(ThreadingWSGIServer):
        address_family = family

    server = make_server(str(address[0]), port, application, Server, _QuietHandler)
    side_job("http", server.serve_forever).start()
