"""A RaftKVBackup that is applied again finds its original file or fails. It is never taken again."""

from __future__ import annotations

import json

import pytest
from raftkv_operator.backups.backup import MAX_VERIFY_PODS
from raftkv_operator.backups.objects import ANNOTATION_DUE, LABEL_TASK
from raftkv_operator.backups.record import ANNOTATION_FILE, ANNOTATION_RESULT
from raftkv_operator.observe.interfaces import BACKUPS, CLUSTERS, EVENTS, PODS, SCHEDULES

from tests.support.operator.backup_world import RESULT, TO, BackupWorld

HOUR, DAY = 3600, 86400
IDENTITY = ("place", "revision", "hash", "sizeBytes", "completedAt", "clusterID")


def _status(world, name="one"):
    return world.of(BACKUPS)[name]["status"]


def _with_old_backup(**spec):
    """A world a day after the backup ``one``, in which the cluster has moved on, and that backup's status."""
    world = BackupWorld()
    world.backup(**spec)
    world.run(DAY)
    world.result = {**RESULT, "revision": 99999, "hash": 8}
    return world, dict(_status(world))


def _recreate_cluster_from_backup(world, name="demo"):
    del world.objects[CLUSTERS.plural, "demo"]
    world.put(CLUSTERS, name, {"spec": {"replicas": 3, "bootstrap": {"restore": {"backup": "one"}}}})


@pytest.mark.parametrize("cluster", ["running", "deleted", "restoring"])
@pytest.mark.parametrize("new_uid", [True, False])
def test_a_backup_that_lost_its_status_recovers_it_from_the_existing_file(cluster, new_uid):
    world, original = _with_old_backup()
    if cluster == "deleted":
        del world.objects[CLUSTERS.plural, "demo"]
    elif cluster == "restoring":
        _recreate_cluster_from_backup(world)
    if new_uid:
        world.reapply(BACKUPS, "one")
    else:
        del world.of(BACKUPS)["one"]["status"]
    world.run(60)
    assert _status(world)["phase"] == "Completed" and len(world.files) == 1 and not world.of(PODS)
    assert [_status(world)[key] for key in IDENTITY] == [original[key] for key in IDENTITY]


@pytest.mark.parametrize(("damage", "reason"), [("deleted", "FileMissing"), ("replaced", "FileChanged")])
def test_a_reapplied_backup_fails_if_its_file_is_missing_or_changed(damage, reason):
    world, original = _with_old_backup()
    world.files = {} if damage == "deleted" else dict.fromkeys(world.files, world.result)
    before = dict(world.files)
    world.reapply(BACKUPS, "one")
    world.run(60)
    assert world.condition(BACKUPS, "one", "Failed")[:2] == ("True", reason)
    assert original["place"] in _status(world)["message"] and world.files == before


def test_a_backup_that_had_failed_is_not_taken_when_it_is_applied_again():
    world = BackupWorld()
    world.pod_outcome = lambda _pod: "the storage is full"
    world.backup()
    world.run(DAY)
    world.pod_outcome = lambda _pod: ""
    world.reapply(BACKUPS, "one")
    world.run(60)
    assert _status(world)["phase"] == "Failed" and not world.files


def test_a_backup_created_by_release_0_2_0_is_annotated_so_that_its_manifest_can_be_reapplied():
    world, original = _with_old_backup()
    del world.of(BACKUPS)["one"]["metadata"]["annotations"], _status(world)["hash"]
    world.run(10)
    world.reapply(BACKUPS, "one")
    world.run(60)
    assert (_status(world)["phase"], _status(world)["place"]) == ("Completed", original["place"])


@pytest.mark.parametrize("lost", [False, True])
def test_a_backup_resource_restored_by_velero_without_annotations_is_matched_to_its_file_by_name(lost):
    world, original = _with_old_backup()
    if lost:
        world.files.clear()
    world.reapply(BACKUPS, "one", annotations=False)["metadata"]["labels"] = {"velero.io/restore-name": "r"}
    world.run(60)
    assert _status(world)["phase"] == ("Failed" if lost else "Completed") and len(world.files) == (not lost)
    assert lost or _status(world)["revision"] == original["revision"]


@pytest.mark.parametrize("name", ["demo", "clone"])
def test_a_reapplied_backup_and_the_cluster_that_restores_from_it_do_not_deadlock(name):
    world, original = _with_old_backup()
    _recreate_cluster_from_backup(world, name)
    world.reapply(BACKUPS, "one", annotations=False)
    world.run(60)
    assert (_status(world)["phase"], _status(world)["place"]) == ("Completed", original["place"])


def test_a_backup_fails_immediately_if_its_file_is_missing_and_its_cluster_is_waiting_to_restore_it():
    world = BackupWorld()
    _recreate_cluster_from_backup(world)
    world.backup()
    world.run(30)
    assert world.condition(BACKUPS, "one", "Failed")[:2] == ("True", "FileMissing")


def test_a_backup_needed_by_a_clone_is_taken_once_the_source_cluster_exists():
    world = BackupWorld()
    source = world.of(CLUSTERS)["demo"]
    _recreate_cluster_from_backup(world, "clone")
    world.backup()
    world.run(60)
    world.objects[CLUSTERS.plural, "demo"] = source
    world.run(60)
    assert [one["metadata"]["labels"][LABEL_TASK] for one in world.executed] == ["search", "save"]
    assert _status(world)["phase"] == "Completed"


def test_a_backup_with_a_reused_name_fails_until_the_user_selects_a_file_or_allows_the_reuse():
    world, original = _with_old_backup()
    file = original["place"].rpartition("/")[2]
    world.reapply(BACKUPS, "one", annotations=False)
    world.run(60)
    assert world.condition(BACKUPS, "one", "Failed")[:2] == ("True", "NameInUse")
    assert file in _status(world)["message"] and len(world.files) == 1
    world.reapply(BACKUPS, "one", annotations=False)["spec"]["reuseName"] = True
    world.run(60)
    assert _status(world)["revision"] == 99999 and len(world.files) == 2
    world.reapply(BACKUPS, "one", annotations=False)["metadata"]["annotations"] = {ANNOTATION_FILE: file}
    world.run(60)
    assert _status(world)["revision"] == original["revision"]


def test_a_file_is_not_overwritten_when_status_and_annotations_are_both_lost():
    world = BackupWorld()
    backup = world.backup(reuseName=True)
    world.run(60)
    world.result = {**RESULT, "revision": 99999}
    del backup["status"], backup["metadata"]["annotations"]
    world.run(60)
    assert _status(world)["revision"] == RESULT["revision"] and len(world.files) == 1


@pytest.mark.parametrize("file", ["other.00000002.db", "../one.00000002.db"])
def test_annotations_cannot_point_a_backup_at_the_file_of_another_backup(file):
    world = BackupWorld()
    notes = {ANNOTATION_FILE: file, ANNOTATION_RESULT: json.dumps({"file": file})}
    world.put(BACKUPS, "one", {"metadata": {"annotations": notes}, "spec": {"cluster": "demo", "to": TO}})
    world.run(60)
    assert _status(world)["place"] == "backups:demo/one.00000002.db"


def test_deleting_a_reapplied_backup_resource_deletes_the_original_backup_file():
    world, _ = _with_old_backup(deletionPolicy="Delete")
    world.reapply(BACKUPS, "one")
    world.run(60)
    world.remove(BACKUPS, "one")
    world.run(60)
    assert not world.files and not world.of(BACKUPS) and not world.of(EVENTS)


@pytest.mark.parametrize("namespace", ["staging", "default"], ids=["another namespace", "another Kubernetes cluster"])
def test_deleting_a_copied_backup_resource_keeps_the_shared_file(namespace):
    world, _ = _with_old_backup(deletionPolicy="Delete", to={"s3": {"bucket": "prod"}})
    world.reapply(BACKUPS, "one")["metadata"]["namespace"] = namespace
    world.run(60)
    world.remove(BACKUPS, "one")
    world.run(60)
    (event,) = world.of(EVENTS).values()
    assert len(world.files) == 1 and not world.of(BACKUPS) and "was applied again" in event["message"]


def test_deleting_a_backup_resource_keeps_an_s3_file_that_was_matched_to_it_only_by_name():
    world, original = _with_old_backup(deletionPolicy="Delete", to={"s3": {"bucket": "prod"}})
    copy = world.reapply(BACKUPS, "one", annotations=False)
    copy["metadata"] |= {"namespace": "staging", "labels": {"velero.io/restore-name": "r"}}
    world.run(60)
    assert _status(world)["phase"] == "Completed"
    world.remove(BACKUPS, "one")
    world.run(60)
    assert list(world.files) == [original["place"]] and not world.of(BACKUPS)
    (event,) = world.of(EVENTS).values()
    assert "was applied again" in event["message"]


def test_an_overdue_backup_started_by_release_0_2_0_still_completes():
    world = BackupWorld()
    backup = world.backup()
    backup["metadata"]["annotations"] = {ANNOTATION_DUE: "2026-12-01T02:00:00Z"}
    backup["status"] = {"phase": "Pending", "failures": 1, "runsAs": {"image": "raftkv:0.2.0"}}
    world.run(60)
    assert _status(world)["phase"] == "Completed"


def test_an_ownerless_leftover_pod_does_not_block_a_reapplied_backup():
    world, _ = _with_old_backup()
    world.reapply(BACKUPS, "one")
    labels = world.executed[0]["metadata"]["labels"]
    world.put(PODS, "one-backup", {"metadata": {"labels": labels}, "spec": {}, "status": {"phase": "Failed"}})
    world.run(60)
    assert _status(world)["phase"] == "Completed"


def _restored_namespace(to=TO):
    world = BackupWorld()
    world.schedule(schedule="@hourly", retention={"maxCount": 6}, to=to)
    world.run(6 * HOUR)
    world.run(HOUR / 2)
    for name in world.of(BACKUPS):
        world.reapply(BACKUPS, name)
    world.reapply(SCHEDULES, "nightly")
    return world


@pytest.mark.slow
def test_reapplied_backups_are_verified_a_few_at_a_time_and_do_not_delay_the_schedule():
    world = _restored_namespace()
    world.pod_outcome = lambda pod: "stay" if pod["metadata"]["labels"][LABEL_TASK] == "verify" else ""
    world.run(HOUR)
    assert len(world.of(PODS)) == MAX_VERIFY_PODS and len(world.files) == 7
    world.pod_outcome = lambda _pod: ""
    world.run(120)
    assert world.of(SCHEDULES)["nightly"]["status"]["backups"] == 6
    assert "nightly-20261201-1300" not in world.of(BACKUPS), "the oldest expires, by its original completion time"


@pytest.mark.parametrize("to", [TO, {"s3": {"bucket": "prod"}}], ids=["claim", "bucket"])
def test_retention_expires_reapplied_backups_but_deletes_only_the_files_of_new_ones(to):
    world = _restored_namespace(to)
    originals = set(world.files)
    world.run(8 * HOUR)
    assert len(world.of(BACKUPS)) == 6
    assert originals < set(world.files) and len(world.files) == 12
    assert sum("was applied again" in event["message"] for event in world.of(EVENTS).values()) == 6


def test_retention_keeps_backups_that_could_not_be_verified():
    world = _restored_namespace()
    world.of(SCHEDULES)["nightly"]["spec"]["suspend"] = True
    for one in world.of(BACKUPS).values():
        one["spec"]["deadline"] = "1m"
    world.pod_outcome = lambda pod: "access denied" if pod["metadata"]["labels"][LABEL_TASK] == "verify" else ""
    world.run(HOUR)
    assert [one["status"]["phase"] for one in world.of(BACKUPS).values()] == ["Failed"] * 6
    assert len(world.files) == 6


def test_backup_pods_use_the_default_image_before_the_cluster_is_bootstrapped() -> None:
    world = BackupWorld()
    world.backup()
    world.run(60)
    world.reapply(BACKUPS, "one", annotations=False)
    world.executed.clear()
    world.put(CLUSTERS, "demo", {"spec": {"replicas": 3, "bootstrap": {"restore": {"backup": "one"}}}})
    world.run(60)
    assert {pod["spec"]["containers"][0]["image"].partition(":")[0] for pod in world.executed} == {"raftkv"}


def test_deleting_a_reapplied_backup_keeps_a_file_that_failed_verification():
    world, _ = _with_old_backup(deletionPolicy="Delete")
    world.files = dict.fromkeys(world.files, world.result)
    world.reapply(BACKUPS, "one")
    world.run(60)
    world.remove(BACKUPS, "one")
    world.run(60)
    assert len(world.files) == 1 and not world.of(BACKUPS)
    assert any("was not verified" in event["message"] for event in world.of(EVENTS).values())
