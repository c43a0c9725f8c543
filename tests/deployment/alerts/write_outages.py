"""Scenarios in which every write fails, although all members run.

Each checks one property. If all attempted writes have failed for two minutes, an alert that names the failed part is
pending or firing, and neither the dashboards nor the status are healthy.
"""

from __future__ import annotations

import json
import time
from itertools import permutations
from typing import Final

from tests.deployment.alerts.dashboard_scenarios import monitored
from tests.deployment.alerts.harness import Stage
from tests.deployment.alerts.panels import Panels
from tests.deployment.alerts.standalone_scenarios import Stallable, writing
from tests.deployment.e2e.kube import Kubectl, service_address
from tests.deployment.e2e.secure_clients import client_of
from tests.deployment.e2e.trials import DISK, Trial
from tests.faults.chaos.links import NO_FAULT, Rule
from tests.support.polling import wait_until
from tests.support.server.processes import cluster
from tests.support.writer import Writer

OUTAGE_SECONDS: Final = 120.0


def _wait_for_health(panels: Panels, writer: Writer) -> None:
    before = len(writer.history.acknowledged_at)
    wait_until("a successful write", lambda: len(writer.history.acknowledged_at) > before, OUTAGE_SECONDS)
    # An unrelated alert, such as that for slow commits, may fire on a busy machine.
    wait_until("no problem", lambda: set(panels.graph("Health")) <= {"OK", "Alerts firing"}, OUTAGE_SECONDS)


def _check_outage_is_reported(panels: Panels, writer: Writer, part: str, problem: str) -> None:
    """Requires `part` in an alert's summary and `problem` on both dashboards, while the writer has no success."""

    def is_reported() -> bool:
        alerts = panels.prometheus.alerts(("pending", "firing"))
        summaries = [one["annotations"]["summary"] for one in alerts if one["labels"].get("cluster") == panels.cluster]
        in_fleet = f"{panels.namespace} {panels.cluster} {problem}" in panels.graph("Fleet: Unhealthy clusters")
        return in_fleet and problem in panels.graph("Health") and any(part in summary for summary in summaries)

    history = writer.history
    wait_until(f"an alert about {part!r} and the problem {problem!r}", is_reported, OUTAGE_SECONDS)
    last_success, failures = history.acknowledged_at[-1], sum(history.errors.values())
    seconds = time.monotonic() - last_success
    assert seconds < OUTAGE_SECONDS
    wait_until("further failed writes", lambda: sum(history.errors.values()) > failures + 1)
    assert history.acknowledged_at[-1] == last_success, "the fault does not stop the writes"
    print(f"{panels.cluster}: {part!r} was reported {seconds:.0f} s after the last successful write")


def all_disks_stalled(stage: Stage) -> None:
    """The disks of all members stall in disk mode."""
    name, alerts = "frozen", ("RaftKVCommitsStalled", "RaftKVWritesFailing")
    flags = ("--minimum-durability=process", "--heartbeat-interval=300", "--election-timeout=3000")
    with cluster(stage.folder / name, 3, "disk", flags, Stallable) as made, writing(made.leader().endpoint) as writer:
        pods, panels = {member.endpoint: member.name for member in made.members}, stage.panels(name, name)
        markers = [member.stall_marker for member in made.members if isinstance(member, Stallable)]
        with stage.scraped_pods(pods, job=name, namespace=name, cluster=name):
            _wait_for_health(panels, writer)
            with stage.expect_firing("all disks stall in disk mode", *alerts, job=name):
                for marker in markers:
                    marker.touch()
                _check_outage_is_reported(panels, writer, "disks are stalled", "Stalled disks")
            assert panels.graph("Stalled disks") == dict.fromkeys(pods.values(), 1)
            for title in ("Firing alerts", "Fleet: Firing alerts"):
                assert any(row.startswith("RaftKVCommitsStalled critical") for row in panels.graph(title))
            with stage.expect_resolved(*alerts, job=name):
                for marker in markers:
                    marker.unlink()
            _wait_for_health(panels, writer)


def peers_blocked(stage: Stage) -> None:
    """A proxy between the members keeps their connections open, but forwards nothing."""
    name, pairs = "blocked", list(permutations((1, 2, 3), 2))
    with monitored(stage, name, "disk") as (made, panels, links), writing(made.leader().endpoint) as writer:
        _wait_for_health(panels, writer)
        # The alert is pending until Prometheus has seen a ping on each link.
        stage.wait_for(f'rate(etcd_network_peer_round_trip_time_seconds_count{{job="{name}"}}[1m]) > 0', len(pairs))
        with stage.expect_firing("the peer links drop all traffic", "RaftKVPeerUnreachable", job=name):
            links.set(pairs, Rule(cut=True))
            _check_outage_is_reported(panels, writer, "cannot reach", "Members without a leader")
        panels.expect({"Leader": (0, "red")})
        with stage.expect_resolved("RaftKVPeerUnreachable", job=name):
            links.set(pairs, NO_FAULT)
        _wait_for_health(panels, writer)


def sidecar_crashes(stage: Stage, kubectl: Kubectl) -> None:
    """A sidecar keeps the only member's pod unready, so the Service has no endpoint."""
    trial = Trial(kubectl, "injected", "for-others", replicas=1, logBuffer=DISK)
    trial.create()
    panels, (pod,) = stage.panels(kubectl.namespace, trial.name), trial.pods()
    image = kubectl.get("pod", pod)["spec"]["containers"][0]["image"]

    def restart_with(**operation: object) -> None:
        patch = json.dumps([{"path": "/spec/template/spec/containers/1", **operation}])
        kubectl.run("patch", "statefulset", f"{trial.name}-1", "--type=json", "-p", patch)
        kubectl.run("delete", "pod", pod)

    with writing(service_address(kubectl, trial.name), connect=client_of(kubectl, trial.name)) as writer:
        _wait_for_health(panels, writer)
        with stage.expect_firing("a sidecar crashes in every pod", "RaftKVNoReadyMembers", cluster=trial.name):
            probe = {"tcpSocket": {"port": 15021}}
            restart_with(op="add", value={"name": "proxy", "image": image, "args": ["proxy"], "readinessProbe": probe})
            _check_outage_is_reported(panels, writer, "Injected containers", "Degraded")
        trial.wait("the sidecar's name in the status", lambda: trial.status_contains("proxy"), OUTAGE_SECONDS)
        assert trial.status()["phase"] != "Running"
        with stage.expect_resolved("RaftKVNoReadyMembers", cluster=trial.name):
            restart_with(op="remove")


STANDALONE_OUTAGES: Final = (all_disks_stalled, peers_blocked)
OPERATED_OUTAGES: Final = (sidecar_crashes,)
