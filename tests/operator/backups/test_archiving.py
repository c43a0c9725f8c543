"""The ownership of an archive's Deployment."""

from raftkv_operator.api.constants import LABEL_MANAGED_BY, MANAGED_BY
from raftkv_operator.api.location import BackupLocation
from raftkv_operator.backups import archiving
from raftkv_operator.backups.objects import LABEL_SCHEDULE
from raftkv_operator.backups.spec import ScheduleSpec

from tests.support.operator.states import cases, outline

LABELS = {LABEL_MANAGED_BY: MANAGED_BY, LABEL_SCHEDULE: "nightly"}


@cases(
    {
        "own": ({"ownerReferences": [{"uid": "schedule", "controller": True}]}, "Delete"),
        "other owner": ({"ownerReferences": [{"uid": "other", "controller": True}]}, ""),
        "restored copy": ({}, "Delete"),
        "other schedule": ({"labels": LABELS | {LABEL_SCHEDULE: "weekly"}}, ""),
    }
)
def test_a_schedule_without_an_archive_deletes_only_its_own_deployment(changes, expected):
    schedule, spec = (
        {"metadata": {"name": "nightly", "uid": "schedule"}},
        ScheduleSpec("demo", BackupLocation("backups")),
    )
    deployment = {"metadata": {"name": "nightly-archive", "uid": "deployment", "labels": LABELS} | changes}
    assert outline(archiving.reconcile(schedule, spec, None, archiving.Archive(deployment))) == expected
