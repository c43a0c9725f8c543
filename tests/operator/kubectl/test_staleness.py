"""``kubectl raftkv status`` checks the status against the operator's Lease and the members' pods."""

from __future__ import annotations

import json
from datetime import UTC, datetime, timedelta
from itertools import count
from pathlib import Path

import pytest
import yaml
from raftkv_operator.kubectl import main, staleness
from raftkv_operator.observe.interfaces import PODS

from tests.support.operator.kubectl_server import CLUSTERS, server
from tests.support.operator.world import settled

__all__ = ["server"]  # fixtures

LEASE = "/apis/coordination.k8s.io/v1/namespaces/raftkv-system/leases/raftkv-operator"
MANIFEST = Path(__file__).parents[3] / "deploy" / "operator.yaml"


@pytest.fixture
def api(server, monkeypatch):
    """A healthy cluster, and the operator's Deployment as it is shipped. ``lease_age`` gives the Lease's age."""
    world, answer = settled(3), server.answer
    in_shop = json.dumps({"cluster": world.cluster, "pods": world.of(PODS)}).replace('"default"', '"shop"')
    server.record |= json.loads(in_shop)
    server.deployment = next(one for one in yaml.safe_load_all(MANIFEST.read_text()) if one["kind"] == "Deployment")
    server.lease_age, server.other_clusters = lambda: -3600, []
    now = datetime.now(UTC)

    def with_operator(path):
        if path == LEASE:
            renewed = (now - timedelta(seconds=server.lease_age())).isoformat()
            return {"spec": {"holderIdentity": "a", "leaseDurationSeconds": 15, "renewTime": renewed}}
        if path == CLUSTERS:
            return {"items": [server.record["cluster"], *server.other_clusters]}
        return {"items": [server.deployment]} if path == "/apis/apps/v1/deployments" else answer(path)

    server.answer = with_operator
    monkeypatch.setattr(staleness, "CONFIRM_SECONDS", 0)
    return server


def _status(capsys, *words):
    assert main.main(["status", *words]) == 0
    return " ".join(capsys.readouterr().out.split())


def _fail_pods(api, *indexes):
    for index in indexes:
        api.record["pods"][index]["status"]["conditions"] = [{"type": "Ready", "status": "False"}]


def test_an_up_to_date_status_is_not_marked_stale(api, capsys):
    assert _status(capsys, "demo").startswith("demo in shop: Running, 3/3 ready, quorum Safe All 3 members are ready")
    assert json.loads(_status(capsys, "demo", "-o", "json"))["stale"] == []


@pytest.mark.slow
def test_a_dead_operator_and_dead_members_make_the_status_stale(api, capsys):
    api.lease_age = lambda: 120
    _fail_pods(api, 1, 2)
    shown = _status(capsys, "demo")
    assert shown.startswith("demo in shop: Stale, 1/3 ready, quorum Unknown The status is stale: the operator is not")
    assert "whose pods are not: demo-2, demo-3" in shown
    assert "Last reported (Running): All 3 members are ready" in shown
    assert [one["ready"] for one in json.loads(_status(capsys, "demo", "-o", "json"))["members"]] == [
        True,
        False,
        False,
    ]


def test_an_expired_operator_lease_marks_the_status_stale_even_if_pods_are_ready(api, capsys):
    api.lease_age = lambda: 20
    assert _status(capsys, "demo").startswith("demo in shop: Stale, 3/3 ready, quorum Unknown")


def test_clock_skew_does_not_mark_the_status_stale_while_the_operator_renews_its_lease(api, capsys):
    api.lease_age = count(600, -2).__next__
    assert "stale" not in _status(capsys, "demo")


def test_the_expired_lease_of_an_operator_that_watches_only_other_namespaces_is_ignored(api, capsys):
    api.lease_age = lambda: 120
    container = api.deployment["spec"]["template"]["spec"]["containers"][0]
    container["args"] += ["--namespace=other"]
    assert "stale" not in _status(capsys, "demo")
    container["args"] += ["--namespace", "shop"]
    assert "stale" in _status(capsys, "demo")


def test_a_failed_pod_marks_the_status_stale_even_if_reading_the_operator_lease_is_forbidden(api, capsys):
    api.forbidden = "/leases"
    _fail_pods(api, 0)
    shown = _status(capsys, "demo")
    assert shown.startswith("demo in shop: Stale, 2/3 ready")
    assert "Could not read the operator's state" in shown


def test_unreadable_pods_are_not_taken_for_failed_pods(api, capsys):
    api.forbidden = "/pods"
    assert "stale" not in _status(capsys, "demo")


def test_the_overview_marks_stale_clusters(api, capsys):
    api.other_clusters = [{"metadata": {"name": "new", "namespace": "shop"}, "spec": {"replicas": 1}}]
    assert "shop demo 3/3 Safe Running" in _status(capsys)
    _fail_pods(api, 2)
    assert "shop demo 2/3 Unknown Stale" in _status(capsys)
