"""etcd's plain HTTP endpoints: /health, /livez, /readyz, /version and /metrics.

The functions here are pure. :func:`parse` turns a request into a query, and the ``render_*`` functions format the
response. The server runs the checks. ``/health`` and the ``linearizable_read`` check need a quorum and are answered
asynchronously.
"""

from __future__ import annotations

import json
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass
from typing import NamedTuple
from urllib.parse import parse_qs

CHECKS: Mapping[str, tuple[str, ...]] = {
    "livez": ("serializable_read",),
    "readyz": ("data_corruption", "serializable_read", "linearizable_read", "non_learner"),
}
"""Checks of each probe, in the order in which they are printed."""

TEXT = "text/plain; charset=utf-8"
JSON = "application/json"
_NOSNIFF = (("X-Content-Type-Options", "nosniff"),)


class HttpReply(NamedTuple):
    """An HTTP response in the form that the engine accepts."""

    status: int
    content_type: str
    body: bytes
    headers: Sequence[tuple[str, str]] = ()


@dataclass(frozen=True, slots=True)
class HealthQuery:
    """A request for ``GET /health``."""

    serializable: bool
    exclude: frozenset[str]
    """Names of alarms to ignore."""


@dataclass(frozen=True, slots=True)
class ProbeQuery:
    """A request for ``GET /livez``, ``/readyz`` or one of their individual checks."""

    checks: tuple[str, ...]
    verbose: bool


class VersionQuery(NamedTuple):
    """A request for ``GET /version``."""


class MetricsQuery(NamedTuple):
    """A request for ``GET /metrics``."""


HttpQuery = HealthQuery | ProbeQuery | VersionQuery | MetricsQuery


def parse(method: str, target: str) -> HttpQuery | HttpReply:
    """Parses an HTTP request into a query. Returns a 404 or 405 response for an unknown path or method."""
    if method == "OPTIONS":  # HAProxy's default check. etcd answers it for every path, without checking its health.
        return HttpReply(200, TEXT, b"")
    path, _, text = target.partition("#")[0].partition("?")
    # Only the absolute form has a scheme. The metrics port exempts probes from its certificate check by the start of
    # the target, so "/health/://host/metrics" must not be routed to /metrics.
    if "://" in path and not path.startswith("/"):
        path = path.partition("://")[2].partition("/")[2]
    query = parse_qs(text, keep_blank_values=True)
    segments = [segment for segment in path.split("/") if segment]
    known = _route(segments, query)
    if known is None:
        return HttpReply(404, TEXT, b"404 page not found\n", _NOSNIFF)
    if method not in ("GET", "HEAD"):
        return HttpReply(405, TEXT, b"Method Not Allowed\n", (("Allow", "GET"), *_NOSNIFF))
    return known


def _route(segments: list[str], query: Mapping[str, list[str]]) -> HttpQuery | None:
    match segments:
        case ["health"]:
            serializable = query.get("serializable", ["false"])[0] == "true"
            return HealthQuery(serializable, frozenset(query.get("exclude", ())) - {""})
        case ["version"]:
            return VersionQuery()
        case ["metrics"]:
            return MetricsQuery()
        case [("livez" | "readyz") as probe]:
            excluded = set(query.get("exclude", ()))
            checks = tuple(check for check in CHECKS[probe] if check not in excluded)
            return ProbeQuery(checks, "verbose" in query)
        case [("livez" | "readyz") as probe, check] if check in CHECKS[probe]:
            return ProbeQuery((check,), "verbose" in query)
    return None


def render_health(reason: str) -> HttpReply:
    """Formats the ``/health`` response. An empty `reason` means healthy."""
    body = json.dumps({"health": "false" if reason else "true", "reason": reason}, separators=(",", ":"))
    return HttpReply(503 if reason else 200, JSON, body.encode())


def alarm_reason(alarms: Collection[str], exclude: Collection[str]) -> str:
    """Returns etcd's health reason for the first alarm that is not excluded, or "" if there is none."""
    return next((f"ALARM {alarm}" for alarm in sorted(alarms) if alarm not in exclude), "")


def render_probe(query: ProbeQuery, failures: Mapping[str, str]) -> HttpReply:
    """Formats a ``/livez`` or ``/readyz`` response. ``failures`` maps each failed check to its reason."""
    lines = [
        f"[-]{check} failed: {failures[check]}\n" if check in failures else f"[+]{check} ok\n" for check in query.checks
    ]
    if any(check in failures for check in query.checks):
        return HttpReply(503, TEXT, "".join(lines).encode(), _NOSNIFF)
    return HttpReply(200, TEXT, ("".join(lines) if query.verbose else "").encode() + b"ok\n", _NOSNIFF)


def render_version(server: str, cluster: str) -> HttpReply:
    """Formats the ``/version`` response, which reports the etcd versions that this API corresponds to."""
    body = json.dumps(
        {"etcdserver": server, "etcdcluster": cluster, "storage": cluster.rpartition(".")[0] + ".0"},
        separators=(",", ":"),
    )
    return HttpReply(200, JSON, body.encode())
