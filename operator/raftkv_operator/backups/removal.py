"""Deletes the file of a deleted backup whose ``deletionPolicy`` is ``Delete``. Pure.

The finalizer is removed after ``TIME_LIMIT`` at the latest, so that unreachable storage cannot block an uninstall. A
file that may remain is reported.
"""

from __future__ import annotations

from dataclasses import replace
from datetime import timedelta
from typing import Any, Final

from raftkv_operator.api.types import Object
from raftkv_operator.backups import attempt, objects
from raftkv_operator.backups.attempt import FILE_MISSING, ObservedBackup, remove_pod, report, set_finalizer
from raftkv_operator.backups.decision import AFTER_ACTION_SECONDS, POLL_SECONDS, Create, Decision, condition
from raftkv_operator.backups.spec import BackupSpec
from raftkv_operator.observe.interfaces import PODS
from raftkv_operator.observe.object_views import held_up
from raftkv_operator.observe.timestamps import format_time, parse_time

TIME_LIMIT: Final = timedelta(minutes=5)
RETRY_PAUSE: Final = timedelta(minutes=1)
_IN_PROGRESS: Final = "the file is being deleted"


def decide(seen: ObservedBackup, spec: BackupSpec) -> Decision:
    """Returns the next step for a backup that is being deleted."""
    pod, record = seen.pod, seen.record
    never_started = seen.status.get("runsAs") is None and pod is None and not record.taken
    missing = condition(seen.status, "Failed").get("reason") == FILE_MISSING
    deleted = pod is not None and seen.task == "delete" and attempt.succeeded(pod)
    if not (seen.has_finalizer and spec.deletes_file) or never_started or missing or deleted:
        return set_finalizer(seen, wanted=False)
    if not record.own and "place" not in seen.status:
        return leave_file(seen, spec, "it was not verified to be this backup's file")
    if spec.to.bucket and record.namespace not in ("", seen.raw["metadata"]["namespace"]):
        return leave_file(seen, spec, f"it belongs to the backup in namespace {record.namespace}")
    if spec.to.bucket and not record.own and not record.namespace:
        return leave_file(seen, spec, "it was found by its name, and may belong to a backup in another namespace")
    if seen.status.get("phase") != "Deleting":
        # The limit counts from here and not from the deletion, since the operator may have been down in between.
        status = report(seen, "Deleting", _IN_PROGRESS, deletionStartedAt=format_time(seen.now), nextTry=None)
        return Decision(status, None, AFTER_ACTION_SECONDS)
    if seen.since(seen.status.get("deletionStartedAt") or seen.raw["metadata"]["deletionTimestamp"]) >= TIME_LIMIT:
        cause = seen.last_error or seen.status.get("message", _IN_PROGRESS)
        return leave_file(seen, spec, "its pod did not finish in time" if cause == _IN_PROGRESS else cause)
    return _start(seen, spec) if pod is None else _watch(seen, pod)


def leave_file(seen: ObservedBackup, spec: BackupSpec, cause: str) -> Decision:
    """Removes the finalizer and reports that the file may remain."""
    message = f"the file {spec.to.shown(seen.file)} was not deleted ({cause}): if it exists, delete it manually"
    return replace(set_finalizer(seen, wanted=False), file_left=message)


def _start(seen: ObservedBackup, spec: BackupSpec) -> Decision:
    again = parse_time(seen.status.get("nextTry"))
    if again is not None and seen.now < again:
        return Decision({}, None, POLL_SECONDS)
    pod = objects.delete_pod(seen.raw, spec.to, seen.file, seen.runs_as)
    return Decision(_deleting(seen, seen.last_error), Create(PODS, pod), AFTER_ACTION_SECONDS)


def _watch(seen: ObservedBackup, pod: Object) -> Decision:
    if not attempt.removable(seen):
        return Decision(_deleting(seen, f"the pod {pod['metadata']['name']} has another owner"), None, POLL_SECONDS)
    if seen.task != "delete" or pod["metadata"]["uid"] == seen.status.get("failedPod"):
        return remove_pod(seen)
    if not attempt.finished(pod):
        return Decision(_deleting(seen, held_up(pod["status"])), None, POLL_SECONDS)
    counted = {"failedPod": pod["metadata"]["uid"], "nextTry": format_time(seen.now + RETRY_PAUSE)}
    return Decision(_deleting(seen, attempt.failure(pod), **counted), None, AFTER_ACTION_SECONDS)


def _deleting(seen: ObservedBackup, cause: str, **more: Any) -> Object:
    """Returns the ``Deleting`` status. The last cause stays during a retry, because the final report quotes it."""
    return report(seen, "Deleting", cause or seen.status.get("message", _IN_PROGRESS), **more)
