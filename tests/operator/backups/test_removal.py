"""The files and pods that a deleted backup may delete."""

import json

from raftkv_operator.api import constants
from raftkv_operator.backups import attempt, removal
from raftkv_operator.backups.objects import FINALIZER, LABEL_BACKUP, LABEL_TASK
from raftkv_operator.backups.record import ANNOTATION_FILE, ANNOTATION_RESULT
from raftkv_operator.backups.spec import BackupSpec
from raftkv_operator.observe.timestamps import format_time

from tests.support.operator.states import LONG_AGO, NOW, cases, changed, outline

BACKUP = {
    "metadata": {
        "name": "nightly",
        "namespace": "default",
        "uid": "aaaaaaaa",
        "finalizers": [FINALIZER],
        "deletionTimestamp": format_time(LONG_AGO),
    },
    "spec": {"cluster": "demo", "to": {"s3": {"bucket": "backups"}}, "deletionPolicy": "Delete"},
    "status": {"phase": "Deleting", "deletionStartedAt": format_time(NOW), "runsAs": {}},
}
LABELS = {LABEL_BACKUP: "nightly", constants.LABEL_MANAGED_BY: constants.MANAGED_BY}
ON_VOLUME = {"raw.spec.to": {"volume": {"claimName": "backups"}}}
NOT_STARTED = {"raw.status.runsAs": None}
OVERDUE = {"raw.status.deletionStartedAt": None}


def pod(task="save", phase="Succeeded", owner="aaaaaaaa"):
    owners = [{"uid": owner, "controller": True}] if owner else []
    metadata = {
        "name": "nightly-backup",
        "uid": "pod",
        "labels": LABELS | {LABEL_TASK: task},
        "ownerReferences": owners,
    }
    return {"pod": {"metadata": metadata, "status": {"phase": phase}}}


def reapplied(file="nightly.bbbbbbbb.db"):
    """Returns the changes for a verified file that an earlier object saved."""
    annotations = {ANNOTATION_FILE: file, ANNOTATION_RESULT: json.dumps({"file": file})}
    return {"raw.metadata.annotations": annotations, "raw.status.place": f"s3://backups/demo/{file}"}


def observe(changes):
    return changed(attempt.ObservedBackup(BACKUP, NOW), changes)


def decide(changes):
    observed = observe(changes)
    return removal.decide(observed, BackupSpec.parse(observed.raw["spec"]))


@cases(
    {
        "own file": ({}, "Create"),
        "reapplied, on a volume": (reapplied() | ON_VOLUME | NOT_STARTED, "Create"),
        "policy Retain": ({"raw.spec.deletionPolicy": "Retain"}, "Patch"),
        "no finalizer": ({"raw.metadata.finalizers": []}, ""),
        "never started": (NOT_STARTED, "Patch"),
        "file missing": ({"raw.status.conditions": [{"type": "Failed", "reason": attempt.FILE_MISSING}]}, "Patch"),
        "phase not recorded": ({"raw.status.phase": "Completed"}, ""),
        "saving pod remains": (pod() | NOT_STARTED, "Delete"),
        "being deleted": (pod("delete", "Running"), ""),
        "deleted": (pod("delete"), "Patch"),
    }
)
def test_a_file_is_deleted_only_on_request(changes, expected):
    """``Create`` starts the pod that deletes the file, and ``Patch`` removes the finalizer."""
    decision = decide(changes)
    assert (outline(decision.action), decision.file_left) == (expected, "")


@cases(
    {
        "not verified": (reapplied() | {"raw.status.place": None}, "not verified"),
        "not decrypted": (
            reapplied() | {"raw.status.conditions": [{"type": "Complete", "reason": attempt.UNVERIFIED}]},
            "not verified",
        ),
        "reapplied, in a bucket": (reapplied(), "was applied again"),
        "overdue": (OVERDUE, "did not finish in time"),
        "overdue after an error": (OVERDUE | {"last_error": "quota exceeded"}, "quota exceeded"),
    }
)
def test_a_file_is_left_and_reported_if_it_may_be_foreign_or_time_runs_out(changes, expected):
    decision = decide(changes)
    assert outline(decision.action) == "Patch" and expected in decision.file_left


@cases(
    {
        "own": (pod(), ("save", True)),
        "own, deleting the file": (pod("delete"), ("delete", True)),
        "own, no labels": (pod() | {"pod.metadata.labels": None}, ("save", True)),
        "no pod": ({}, ("", False)),
        "other owner": (pod(owner="other"), ("", False)),
        "restored copy": (pod(owner=""), ("", True)),
        "other backup": (pod(owner="") | {"pod.metadata.labels": LABELS | {LABEL_BACKUP: "other"}}, ("", False)),
        "other manager": (pod(owner="") | {"pod.metadata.labels": {LABEL_BACKUP: "nightly"}}, ("", False)),
    }
)
def test_a_backup_trusts_only_its_own_pod_and_also_removes_a_restored_copy(changes, expected):
    observed = observe(changes)
    assert (observed.task, attempt.removable(observed)) == expected


@cases(
    {
        "own": (pod(), "Delete"),
        "other owner": (pod(owner="other"), ""),
        "terminating": (pod() | {"pod.metadata.deletionTimestamp": format_time(NOW)}, ""),
    }
)
def test_only_a_removable_pod_is_deleted(changes, expected):
    assert outline(attempt.remove_pod(observe(changes)).action) == expected


def result(**fields):
    return {"raw.metadata.annotations": {ANNOTATION_RESULT: json.dumps(fields)}}


OWN_FILE = "nightly.aaaaaaaa.db"


@cases(
    {
        "new": ({}, (OWN_FILE, None, False)),
        "completed": (result(file=OWN_FILE, revision=7, hash="invalid"), (OWN_FILE, {"revision": 7}, True)),
        "attempted by an earlier object": (reapplied() | result(), ("nightly.bbbbbbbb.db", None, True)),
        "copied from another backup": (reapplied(file="weekly.bbbbbbbb.db"), (OWN_FILE, None, False)),
    }
)
def test_annotations_select_only_a_file_with_the_backups_name(changes, expected):
    record = observe(changes).record
    assert (record.file, record.result, record.taken) == expected
