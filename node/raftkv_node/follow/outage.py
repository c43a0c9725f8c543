"""Decides whether a source that answers again was down, or was only cut off from this site.

The evidence is in the members' `/metrics`, which etcd and RaftKV serve on their client ports. All of these must hold:

| evidence | excludes |
| --- | --- |
| Every member that answers started after the promotion began | A cut link |
| The first of them has seen only one leader, which also answers | A rolling restart while the link was cut |
| They are a majority, which has existed only briefly | A past restart of all members while the link was cut |

A real outage can fail these tests, for example after two elections. That only causes an alert instead of a fence.
"""

from __future__ import annotations

import ssl
from collections.abc import Sequence
from contextlib import closing
from dataclasses import dataclass
from email.utils import parsedate_to_datetime
from http.client import HTTPConnection, HTTPException, HTTPSConnection
from typing import Final
from urllib.parse import urlsplit

from prometheus_client.parser import text_string_to_metric_families

from raftkv_node.remote.client import Access

MAX_RETURN_SECONDS: Final = 120.0
"""Maximum time since a majority of the members has started. After that, its start does not explain the silence."""
DATE_RESOLUTION_SECONDS: Final = 1.0
MAX_METRICS_BYTES: Final = 16 << 20
_SCRAPE_SECONDS: Final = 2.0
_ID, _STARTED, _LEADS, _LEADERS_SEEN = _METRICS = (
    "etcd_server_id",
    "process_start_time_seconds",
    "etcd_server_is_leader",
    "etcd_server_leader_changes_seen_total",
)


@dataclass(frozen=True)
class Process:
    """The running process of one member of the source."""

    member_id: int
    uptime_seconds: float
    """Measured by the member's own clock, so the clocks of the two sites may differ."""
    is_leader: bool
    leaders_seen: int


@dataclass(frozen=True)
class Doubt:
    """The reason why the source may have kept running."""

    text: str
    is_final: bool = True
    """If False, the evidence is incomplete, and more members may answer soon."""


def doubt_outage(processes: Sequence[Process], voters: set[int], promoted_seconds_ago: float) -> Doubt | None:
    """Returns None if the processes prove that the cluster of `voters` was down until a moment ago."""
    by_member = {process.member_id: process for process in processes if process.member_id in voters}
    oldest_first = sorted(by_member.values(), key=lambda process: -process.uptime_seconds)
    majority = len(voters) // 2 + 1
    if oldest_first and oldest_first[0].uptime_seconds >= promoted_seconds_ago + DATE_RESOLUTION_SECONDS:
        return Doubt("a member has been running since before the promotion")
    if len(oldest_first) < majority or not any(process.is_leader for process in oldest_first):
        return Doubt("the leader and a majority of the members do not report their uptime at /metrics", is_final=False)
    # Uptimes that are this close do not show which member started first.
    first_uptime = oldest_first[0].uptime_seconds - DATE_RESOLUTION_SECONDS
    if any(process.leaders_seen > 1 for process in oldest_first if process.uptime_seconds >= first_uptime):
        return Doubt("its members may have restarted one at a time")
    if (serving_seconds := oldest_first[majority - 1].uptime_seconds) > MAX_RETURN_SECONDS:
        return Doubt(f"it has been serving for {serving_seconds:.0f} s without being reachable")
    return None


def read_process(url: str, access: Access) -> Process | None:
    """Returns the process behind a client URL, or None if it does not report all facts."""
    try:
        with closing(_connect(url, access)) as connection:
            connection.request("GET", "/metrics")
            response = connection.getresponse()
            now = parsedate_to_datetime(response.getheader("Date", "")).timestamp()
            lines = response.read(MAX_METRICS_BYTES).decode().splitlines()
        families = text_string_to_metric_families("\n".join(line for line in lines if line.startswith(_METRICS)))
        samples = {sample.name: sample for family in families for sample in family.samples}
        return Process(
            int(samples[_ID].labels["server_id"], 16),
            now - samples[_STARTED].value,
            bool(samples[_LEADS].value),
            int(samples[_LEADERS_SEEN].value),
        )
    except (OSError, HTTPException, ValueError, KeyError):
        return None


def _connect(url: str, access: Access) -> HTTPConnection:
    parts = urlsplit(url if "://" in url else f"http://{url}")
    host, port = parts.hostname or "", parts.port or 2379
    if parts.scheme != "https":
        return HTTPConnection(host, port, timeout=_SCRAPE_SECONDS)
    context = ssl.create_default_context(cafile=access.cacert)
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT  # gRPC accepts a CA without a key usage, as many tools create it.
    if access.cert is not None:
        context.load_cert_chain(access.cert, access.key, password="")
    return HTTPSConnection(host, port, timeout=_SCRAPE_SECONDS, context=context)
