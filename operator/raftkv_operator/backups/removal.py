"""Deletes the file of a deleted backup whose ``deletionPolicy`` is ``Delete``. Pure.

The finalizer is removed after ``TIME_LIMIT`` at the latest, so that unreachable storage cannot block an uninstall. A
file that may remain is reported.
"""

from __future__ import annotations

from dataclasses import replace
from datetime import timedelta
from typing import Final, Unpack

from raftkv_operator.api.conditions import find_condition
from raftkv_operator.api.crd_status import (
    BackupStatusPatch,
)
from raftkv_operator.api.types import Object
from raftkv_operator.backups import attempt, objects
from raftkv_operator.backups.attempt import (
    FILE_MISSING,
    ObservedBackup,
    is_unverified,
    remove_pod,
    report,
    set_finalizer,
)
from raftkv_operator.backups.decision import AFTER_ACTION_SECONDS, POLL_SECONDS, Decision
from raftkv_operator.backups.spec import BackupSpec
from raftkv_operator.observe.interfaces import PODS
from raftkv_operator.observe.object_views import blocked_reason
from raftkv_operator.observe.timestamps import format_time, parse_time
from raftkv_operator.resources.writes import Create

TIME_LIMIT: Final = timedelta(minutes=5)
RETRY_PAUSE: Final = timedelta(minutes=1)
_IN_PROGRESS: Final = "the file is being deleted"


def decide(observed: ObservedBackup, spec: BackupSpec) -> Decision:
    """Returns the next step for a backup that is being deleted."""
    pod, record = observed.pod, observed.record
    never_started = observed.status.get("runsAs") is None and pod is None and not record.taken
    missing = find_condition(observed.status, "Failed").get("reason") == FILE_MISSING
    deleted = pod is not None and observed.task == "delete" and attempt.succeeded(pod)
    if not (observed.has_finalizer and spec.deletes_file) or never_started or missing or deleted:
        return set_finalizer(observed, wanted=False)
    if doubt := _ownership_doubt(observed, spec):
        return leave_file(observed, spec, doubt)
    if observed.status.get("phase") != "Deleting":
        # The limit counts from here and not from the deletion, since the operator may have been down in between.
        status = report(observed, "Deleting", _IN_PROGRESS, deletionStartedAt=format_time(observed.now), nextTry=None)
        return Decision(status, None, AFTER_ACTION_SECONDS)
    if (
        observed.since(observed.status.get("deletionStartedAt") or observed.raw["metadata"]["deletionTimestamp"])
        >= TIME_LIMIT
    ):
        cause = observed.last_error or observed.status.get("message", _IN_PROGRESS)
        return leave_file(observed, spec, "its pod did not finish in time" if cause == _IN_PROGRESS else cause)
    return _start(observed, spec) if pod is None else _watch(observed, pod)


def _ownership_doubt(observed: ObservedBackup, spec: BackupSpec) -> str:
    """Returns why the file may belong to another backup, or an empty string."""
    record = observed.record
    if not record.own and ("place" not in observed.status or is_unverified(observed.status)):
        return "it was not verified to be this backup's file"
    # Retention deletes scheduled backups without a person's decision, and a claim can be a shared file system.
    scheduled = objects.LABEL_SCHEDULE in (observed.raw["metadata"].get("labels") or {})
    if not record.own and (spec.to.bucket or scheduled):
        return "this object was applied again, and the original may exist in another namespace or Kubernetes cluster"
    return ""


def leave_file(observed: ObservedBackup, spec: BackupSpec, cause: str) -> Decision:
    """Removes the finalizer and reports that the file may remain."""
    message = f"the file {spec.to.shown(observed.file)} was not deleted ({cause}): if it exists, delete it manually"
    return replace(set_finalizer(observed, wanted=False), file_left=message)


def _start(observed: ObservedBackup, spec: BackupSpec) -> Decision:
    again = parse_time(observed.status.get("nextTry"))
    if again is not None and observed.now < again:
        return Decision({}, None, POLL_SECONDS)
    pod = objects.delete_pod(observed.raw, spec.to, observed.file, observed.runs_as)
    return Decision(_deleting(observed, observed.last_error), Create(PODS, pod), AFTER_ACTION_SECONDS)


def _watch(observed: ObservedBackup, pod: Object) -> Decision:
    if not attempt.removable(observed):
        return Decision(_deleting(observed, f"the pod {pod['metadata']['name']} has another owner"), None, POLL_SECONDS)
    if observed.task != "delete" or pod["metadata"]["uid"] == observed.status.get("failedPod"):
        return remove_pod(observed)
    if not attempt.finished(pod):
        return Decision(_deleting(observed, blocked_reason(pod["status"])), None, POLL_SECONDS)
    counted = {"failedPod": pod["metadata"]["uid"], "nextTry": format_time(observed.now + RETRY_PAUSE)}
    return Decision(_deleting(observed, attempt.failure(pod), **counted), None, AFTER_ACTION_SECONDS)


def _deleting(observed: ObservedBackup, cause: str, **more: Unpack[BackupStatusPatch]) -> BackupStatusPatch:
    """Returns the ``Deleting`` status. The last cause stays during a retry, because the final report quotes it."""
    return report(observed, "Deleting", cause or observed.status.get("message", _IN_PROGRESS), **more)
