"""The backups that a schedule may delete."""

from datetime import timedelta

from raftkv_operator.api.location import BackupLocation
from raftkv_operator.api.recovery import Recovery
from raftkv_operator.api.restore import Restore
from raftkv_operator.api.types import Names
from raftkv_operator.backups import retention
from raftkv_operator.backups.attempt import FILE_MISSING, UNVERIFIED
from raftkv_operator.backups.objects import ANNOTATION_DUE, FINALIZER, Cluster
from raftkv_operator.backups.record import ANNOTATION_FILE, LABEL_VELERO_RESTORE
from raftkv_operator.backups.spec import ScheduleSpec
from raftkv_operator.observe.interfaces import BACKUPS
from raftkv_operator.observe.timestamps import format_time
from raftkv_operator.resources.writes import Delete

from tests.support.operator.states import CLUSTER_ID, NOW, OTHER_ID, cases, changed, state


def backup(days):
    """Returns a completed backup that is named after its age in days."""
    time = format_time(NOW - timedelta(days=days))
    return {
        "metadata": {
            "name": str(days),
            "uid": "aaaaaaaa",
            "resourceVersion": "1",
            "annotations": {ANNOTATION_DUE: time},
        },
        "spec": {},
        "status": {"phase": "Completed", "completedAt": time, "clusterID": "c1", "place": f"backups:{days}.db"},
    }


FAILED = {"backups.*.status.phase": "Failed"}
REAPPLIED = {
    "backups.4.metadata.annotations": backup(4)["metadata"]["annotations"] | {ANNOTATION_FILE: "4.bbbbbbbb.db"}
}


@cases(
    {
        "count": ({}, [4, 3]),
        "age": ({"spec.max_count": 9, "spec.max_age": timedelta(days=3)}, [4]),
        "all too old": ({"spec.max_age": timedelta(hours=1)}, [4, 3, 2]),
        "pinned": ({"backups.4.spec.pinned": True}, [3]),
        "newest is being deleted": ({"backups.1.metadata.deletionTimestamp": format_time(NOW)}, [4]),
        "newest is unverified": ({"backups.1.status.conditions": [{"type": "Complete", "reason": UNVERIFIED}]}, [4]),
        "newest is disputed": ({"backups.1.status.disputed": True}, [4]),
        "oldest is disputed": ({"backups.4.status.disputed": True}, [4, 3]),
        "last of its cluster": ({"backups.4.status.clusterID": "other"}, [3]),
        "last complete": (
            {"backups.*.status.possiblyIncomplete": True, "backups.4.status.possiblyIncomplete": None},
            [3],
        ),
        "no completion time": ({"backups.4.status.completedAt": None}, [3, 2]),
        "failed": (FAILED, [4]),
        "failed, no due time": (FAILED | {"backups.4.metadata.annotations": None}, [3]),
        "failed, reapplied": (FAILED | REAPPLIED, []),
        "failed, restored by Velero": (FAILED | {"backups.4.metadata.labels": {LABEL_VELERO_RESTORE: "restore"}}, []),
        "failed, file missing": (
            FAILED | REAPPLIED | {"backups.4.status.conditions": [{"type": "Failed", "reason": FILE_MISSING}]},
            [4],
        ),
    }
)
def test_a_backup_expires_only_if_better_backups_remain(changes, expected):
    spec = ScheduleSpec("demo", BackupLocation("backups"), max_count=2)
    given = changed({"spec": spec, "backups": {days: backup(days) for days in (4, 3, 2, 1)}}, changes)
    backups = [retention.ScheduledBackup(raw) for raw in given["backups"].values()]
    assert [int(found.name) for found in retention.expired(backups, given["spec"], NOW)] == expected


@cases(
    {
        "no finalizer": ({"spec.deletionPolicy": "Delete"}, [FINALIZER]),
        "policy Retain": ({"metadata.finalizers": [FINALIZER, "other"]}, ["other", FINALIZER]),
    }
)
def test_an_expired_backup_gets_the_policy_and_the_finalizer_before_its_deletion(changes, expected):
    raw = changed(backup(1), changes)
    patch = retention.expire([retention.ScheduledBackup(raw)], []).body
    uid, version = raw["metadata"]["uid"], raw["metadata"]["resourceVersion"]
    assert patch["metadata"] == {"uid": uid, "resourceVersion": version, "finalizers": expected}
    patched = {key: fields | patch.get(key, {}) for key, fields in raw.items()}
    assert retention.expire([retention.ScheduledBackup(patched)], []) == Delete(BACKUPS, "1", uid, version)


NEW = {"cluster_identity": None}


@cases(
    {
        "by name": (NEW | {"spec.restore": Restore(backup="1")}, True),
        "by file": (NEW | {"spec.restore": Restore(BackupLocation("backups", path="1.db"))}, True),
        "other name": (NEW | {"spec.restore": Restore(backup="2")}, False),
        "other file": (NEW | {"spec.restore": Restore(BackupLocation("backups", path="2.db"))}, False),
        "restoring": ({"cluster_identity.phase": "Latched", "spec.restore": Restore(backup="1")}, True),
        "restored": ({"spec.restore": Restore(backup="1")}, False),
        "in place": ({"spec.recovery": Recovery(CLUSTER_ID, back_to=Restore(backup="1"))}, True),
        "in place, status lost": (NEW | {"spec.recovery": Recovery(CLUSTER_ID, back_to=Restore(backup="1"))}, True),
        "in place, finished": ({"spec.recovery": Recovery(OTHER_ID, back_to=Restore(backup="1"))}, False),
    }
)
def test_an_expired_backup_is_kept_while_a_cluster_waits_to_restore_it(changes, expected):
    spec, observed = state(changes)
    cluster = Cluster(Names("default", "demo"), spec, cluster_identity=observed.cluster_identity)
    assert (retention.expire([retention.ScheduledBackup(backup(1))], [cluster]) is None) == expected
