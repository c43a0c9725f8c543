"""Unit tests of name resolution, HTTP endpoints, histograms and log lines."""

from __future__ import annotations

import io
import json
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st
from raftkv_node.api.http import (
    HealthQuery,
    HttpReply,
    MetricsQuery,
    ProbeQuery,
    VersionQuery,
    alarm_reason,
    parse,
    render_health,
    render_probe,
    render_version,
)
from raftkv_node.server.peers.resolver import make_resolver, parse_hosts
from raftkv_node.server.runtime.log import Logger
from raftkv_node.util.histogram import Histogram


def test_the_hosts_file_is_parsed_like_etc_hosts() -> None:
    hosts = parse_hosts("# all\n127.0.0.5 Demo-1.default demo-1 # first\n\n127.0.0.6 demo-1 demo-2\n")
    assert hosts == {"demo-1.default": "127.0.0.5", "demo-1": "127.0.0.5", "demo-2": "127.0.0.6"}


def test_the_hosts_file_is_read_again_when_it_has_changed(tmp_path: Path) -> None:
    path = tmp_path / "hosts"
    resolver = make_resolver(f"hosts-file:{path}")
    assert resolver.address("demo-1") is None
    path.write_text("127.0.0.5 demo-1\n")
    assert resolver.address("DEMO-1") == "127.0.0.5"
    path.write_text("127.0.0.66 demo-1\n")
    assert resolver.address("demo-1") == "127.0.0.66"
    path.unlink()
    assert resolver.address("demo-1") == "127.0.0.66"
    assert resolver.address("10.0.0.1") == "10.0.0.1"


def test_the_dns_resolver_passes_host_names_through_unchanged() -> None:
    assert make_resolver("dns").address("demo-1") == "demo-1"


@pytest.mark.parametrize(
    ("target", "query"),
    [
        ("/health", HealthQuery(False, frozenset())),
        ("/health?serializable=true&exclude=NOSPACE", HealthQuery(True, frozenset({"NOSPACE"}))),
        ("/livez", ProbeQuery(("serializable_read",), False)),
        (
            "/readyz?verbose&exclude=non_learner",
            ProbeQuery(("data_corruption", "serializable_read", "linearizable_read"), True),
        ),
        ("/readyz/non_learner", ProbeQuery(("non_learner",), False)),
        ("/version", VersionQuery()),
        ("/metrics", MetricsQuery()),
    ],
)
def test_urls_of_the_health_version_and_metrics_endpoints_are_parsed(target: str, query: object) -> None:
    assert parse("GET", target) == query


def test_unknown_paths_return_404_and_wrong_methods_405() -> None:
    for target in ("/", "/nothing", "/readyz/nothing", "/livez/non_learner"):
        reply = parse("GET", target)
        assert isinstance(reply, HttpReply)
        assert reply.status == 404
    reply = parse("POST", "/health")
    assert isinstance(reply, HttpReply)
    assert (reply.status, reply.headers[0]) == (405, ("Allow", "GET"))


@given(st.text(alphabet="/[]:?#&=%@\\ehalt.x1\u2100\0", max_size=30))
def test_parsing_an_arbitrary_http_target_never_fails(target: str) -> None:
    parse("GET", target)
    path = target.partition("#")[0].partition("?")[0]
    if "://" not in path and path.strip("/") == "health":
        assert isinstance(parse("GET", target), HealthQuery)


def test_an_absolute_url_is_accepted_as_an_http_target() -> None:
    assert parse("GET", "http://[::1]:2379/health?serializable=true") == HealthQuery(True, frozenset())


@pytest.mark.parametrize("target", ["/health/://host/metrics", "/livez/http://host/version", "/readyz/../metrics"])
def test_an_unknown_subpath_of_a_health_probe_returns_404(target):
    assert parse("GET", target).status == 404


def test_health_probe_and_version_responses_match_etcd() -> None:
    assert render_health("").body == b'{"health":"true","reason":""}'
    assert render_health("RAFT NO LEADER")[:1] == (503,)
    assert alarm_reason(["NOSPACE", "CORRUPT"], ["CORRUPT"]) == "ALARM NOSPACE"
    assert alarm_reason([], []) == ""
    query = ProbeQuery(("serializable_read", "non_learner"), True)
    assert render_probe(query, {}).body == b"[+]serializable_read ok\n[+]non_learner ok\nok\n"
    failed = render_probe(query, {"non_learner": "is a learner"})
    assert (failed.status, failed.body) == (503, b"[+]serializable_read ok\n[-]non_learner failed: is a learner\n")
    assert render_probe(ProbeQuery((), False), {}).body == b"ok\n"
    assert json.loads(render_version("3.6.5", "3.6.0").body) == {
        "etcdserver": "3.6.5", "etcdcluster": "3.6.0", "storage": "3.6.0",
    }  # fmt: skip


def test_a_histogram_counts_weighted_observations_in_buckets_with_inclusive_upper_bounds() -> None:
    histogram = Histogram((1.0, 2.0))
    histogram.add(1.0, 3)
    histogram.add(1.5)
    histogram.add(9.0, 2)
    assert histogram.buckets() == [("1.0", 3.0), ("2.0", 4.0), ("+Inf", 6.0)]
    assert histogram.total == 3.0 + 1.5 + 18.0
    assert histogram.count == 6
    for value in (2.0, 1.0, 9.0, 0.0):
        histogram.add(value)
    assert histogram.counts == [5, 2, 3]


def test_log_records_are_single_lines_and_are_filtered_by_level() -> None:
    text, objects = io.StringIO(), io.StringIO()
    Logger(stream=text, clock=lambda: 0.0).warn("peer refused", reason='a "b"\nc', id="a1")
    assert text.getvalue() == '1970-01-01T00:00:00.000Z WARN  peer refused reason="a \\"b\\"\\nc" id=a1\n'
    Logger(log_format="json", stream=objects, clock=lambda: 0.0).info("started", term=3)
    assert json.loads(objects.getvalue()) == {
        "time": "1970-01-01T00:00:00.000Z", "level": "info", "event": "started", "term": 3,
    }  # fmt: skip
    quiet = io.StringIO()
    Logger(level="error", stream=quiet).info("unheard")
    assert quiet.getvalue() == ""
