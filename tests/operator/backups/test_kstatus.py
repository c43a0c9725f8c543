"""The status of backups and schedules, as `helm --wait` and Flux interpret it."""

import pytest
from raftkv_operator.observe.interfaces import BACKUPS, CLUSTERS, SCHEDULES

from tests.support.operator.backup_world import BackupWorld


def kstatus(world, resource):
    (body,) = world.of(resource).values()
    assert body["status"]["observedGeneration"] == body["metadata"]["generation"]
    conditions = {condition["type"]: condition["status"] == "True" for condition in body["status"]["conditions"]}
    if conditions.get("Stalled"):
        return "Failed"
    return "InProgress" if conditions.get("Reconciling") or not conditions.get("Ready", True) else "Current"


@pytest.mark.parametrize(
    ("cluster", "fate", "expected"),
    [
        ("missing", "", "InProgress"),
        ("demo", "stay", "InProgress"),
        ("demo", "", "Current"),
        ("demo", "error", "Failed"),
    ],
)
def test_kstatus_reports_a_backup_as_current_only_when_it_is_complete(cluster, fate, expected):
    world = BackupWorld()
    world.pod_outcome = lambda _: fate
    world.backup(cluster=cluster)
    world.run(3600)
    assert kstatus(world, BACKUPS) == expected


@pytest.mark.parametrize(
    ("spec", "replicas", "expected"),
    [
        ({"suspend": True, "archive": {}}, 3, "Current"),
        ({}, 0, "Current"),
        ({"cluster": "missing"}, 3, "InProgress"),
        ({"timeZone": "Nowhere"}, 3, "Failed"),
    ],
)
def test_kstatus_reports_an_intentionally_stopped_schedule_as_current(spec, replicas, expected):
    world = BackupWorld()
    world.of(CLUSTERS)["demo"]["spec"]["replicas"] = replicas
    world.schedule(**spec)
    world.run(10)
    assert kstatus(world, SCHEDULES) == expected
