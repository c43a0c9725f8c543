"""One backup: from the observed state to its status and the next action. Pure.

A backup has at most one pod, with one of these tasks:

==========  ====================================================================================================
``save``    takes the backup. It refuses if an earlier object with this name left a file.
``verify``  replaces ``save`` if the record shows that the backup was already taken.
``search``  lists the files of this name: for a re-applied backup without a record, or to check a completed one.
==========  ====================================================================================================

A pod is deleted only after its outcome is written, so each attempt counts once even if the operator restarts. The next
pod starts only after the previous one is gone, since both would write the same file.
"""

from __future__ import annotations

from collections.abc import Mapping
from datetime import timedelta
from typing import Any, Final

from raftkv_operator.api.last_backup import OPENS, opens
from raftkv_operator.api.types import Object
from raftkv_operator.backups import attempt, objects, record, removal
from raftkv_operator.backups.attempt import (
    FILE_MISSING,
    TERMINAL_PHASES,
    ObservedBackup,
    annotate,
    remove_pod,
    report,
    set_finalizer,
)
from raftkv_operator.backups.decision import AFTER_ACTION_SECONDS, NEVER_SECONDS, POLL_SECONDS, Create, Decision, size
from raftkv_operator.backups.objects import ANNOTATION_CHECK, FINALIZER, Task, pod_name
from raftkv_operator.backups.spec import BackupSpec
from raftkv_operator.observe.interfaces import PODS
from raftkv_operator.observe.object_views import held_up
from raftkv_operator.observe.timestamps import format_time, parse_time

MAX_FAILURES: Final = 6
"""Attempts to save before a backup fails, as for a Job."""
FIRST_PAUSE: Final = timedelta(seconds=10)
LAST_PAUSE: Final = timedelta(minutes=10)
MAX_VERIFY_PODS: Final = 2
"""Maximum number of verification pods per namespace.

A restored namespace re-applies all of its backups at once, and each pod needs as much memory as a member.
"""
CHECK_TIME_LIMIT: Final = timedelta(minutes=10)
_DAMAGED_EXIT_CODES: Final = (74, 75, 76)
_ACTIVITY: Final = {
    "save": "saving and opening it",
    "verify": "verifying the existing file",
    "search": "searching for the original file",
}


def is_reconciled(raw: Object) -> bool:
    """Returns whether the backup object itself needs no action. A remaining pod triggers its own pass."""
    meta, has_finalizer = raw["metadata"], FINALIZER in (raw["metadata"].get("finalizers") or ())
    ended = (raw.get("status") or {}).get("phase") in TERMINAL_PHASES and "deletionTimestamp" not in meta
    settled = has_finalizer == (raw["spec"].get("deletionPolicy") == "Delete") and not check_pending(raw)
    return ended and settled and not record.missing_annotations(raw)


def check_pending(raw: Object) -> bool:
    """Returns whether a completed backup has a pending request to check that its file still exists."""
    status, request = raw.get("status") or {}, (raw["metadata"].get("annotations") or {}).get(ANNOTATION_CHECK)
    return status.get("phase") == "Completed" and request is not None and request != status.get("checkedFor")


def decide(seen: ObservedBackup) -> Decision:
    """Returns a backup's status and next action."""
    try:
        spec = BackupSpec.parse(seen.raw["spec"])
    except (KeyError, TypeError, ValueError) as error:
        return Decision(report(seen, "Failed", f"the spec cannot be read: {error}"))
    if "deletionTimestamp" in seen.raw["metadata"]:
        return removal.decide(seen, spec)
    if seen.has_finalizer != spec.deletes_file:
        return set_finalizer(seen, wanted=spec.deletes_file)
    if annotations := record.missing_annotations(seen.raw):
        return annotate(seen, annotations)
    if check_pending(seen.raw):
        return _check(seen, spec)
    if seen.status.get("phase") in TERMINAL_PHASES:
        return remove_pod(seen, NEVER_SECONDS)
    task = _task(seen, spec)
    has_outcome = seen.pod is not None and seen.task == task and attempt.finished(seen.pod)
    if _time_left(seen, spec, task) <= timedelta() and not has_outcome:
        return _fail(seen, f"not done in time: {seen.last_error or seen.status.get('message') or 'it has not begun'}")
    return _begin(seen, spec, task) if seen.pod is None else _watch(seen, spec, task, seen.pod)


def _task(seen: ObservedBackup, spec: BackupSpec) -> Task:
    if seen.record.taken:
        return "verify"
    if seen.task == "save" and not _awaited_by_own_cluster(seen):
        return "save"
    return "search" if _cannot_be_new(seen, spec) or _may_be_old(seen, spec) else "save"


def _awaited_by_own_cluster(seen: ObservedBackup) -> bool:
    """Returns whether the cluster cannot start without this backup, which cannot be taken without the cluster."""
    return any(one.names.cluster == seen.raw["spec"]["cluster"] and not one.opened for one in seen.waiting)


def _undecided(seen: ObservedBackup, spec: BackupSpec) -> bool:
    """Returns whether nothing shows yet that the object is a request for a new backup."""
    return not (spec.reuse_name or "runsAs" in seen.status or record.created_by_operator(seen.raw))


def _cannot_be_new(seen: ObservedBackup, spec: BackupSpec) -> bool:
    """Returns whether the object can only refer to an existing file."""
    restore = seen.cluster.spec.restore if seen.cluster is not None else None
    origin_of_own_cluster = restore is not None and restore.backup == seen.name and _undecided(seen, spec)
    return origin_of_own_cluster or _awaited_by_own_cluster(seen) or record.restored_without_record(seen.raw)


def _may_be_old(seen: ObservedBackup, spec: BackupSpec) -> bool:
    """Returns whether the object may refer to an existing file, so that a search must precede a new backup.

    That is the case if a cluster waits to restore this backup, and that cluster is the backup's own source or the
    source cannot provide a snapshot now.
    """
    own = any(one.names.cluster == spec.cluster for one in seen.waiting)
    awaited = own or (bool(seen.waiting) and bool(_unavailable(seen, spec)))
    return awaited and _undecided(seen, spec) and not seen.status.get("searched")


def _time_left(seen: ObservedBackup, spec: BackupSpec, task: Task) -> timedelta:
    # The wait for other backups to be verified does not count.
    start = seen.status.get("startedAt") if task == "verify" else seen.raw["metadata"]["creationTimestamp"]
    return spec.deadline - seen.since(start)


def _begin(seen: ObservedBackup, spec: BackupSpec, task: Task) -> Decision:
    """Starts a pod, once the pause after a failure is over."""
    again = parse_time(seen.status.get("nextTry")) if seen.status.get("failures") else None
    if again is not None and seen.now < again:
        pause = (again - seen.now).total_seconds()
        return Decision(report(seen, "Pending", str(seen.status.get("message", ""))), None, pause)
    if task == "save":
        return _begin_save(seen, spec)
    if task == "search":
        pod = objects.search_pod(seen.raw, spec.to, record.pattern(seen.name), seen.runs_as)
        return Decision(_starting(seen), Create(PODS, pod), AFTER_ACTION_SECONDS)
    if seen.verifying >= MAX_VERIFY_PODS and not seen.waiting:
        message = "waiting until other re-applied backups are verified"
        return Decision(report(seen, "Pending", message), None, POLL_SECONDS)
    pod = objects.verify_pod(seen.raw, spec.to, seen.file, seen.runs_as, spec.resources)
    started = seen.status.get("startedAt") or format_time(seen.now)
    return Decision(_starting(seen, startedAt=started), Create(PODS, pod), AFTER_ACTION_SECONDS)


def _begin_save(seen: ObservedBackup, spec: BackupSpec) -> Decision:
    unavailable, cluster = _unavailable(seen, spec), seen.cluster
    if unavailable or cluster is None:
        return Decision(report(seen, "Pending", unavailable), None, POLL_SECONDS)
    try:
        source = opens(seen.raw)
    except (AttributeError, KeyError, TypeError, ValueError) as error:
        return _fail(seen, f"the annotation {OPENS} cannot be read: {error}")
    is_new = spec.reuse_name or record.created_by_operator(seen.raw)
    pod = objects.save_pod(
        seen.raw,
        spec.to,
        seen.file,
        cluster,
        spec.resources,
        max(60, int(_time_left(seen, spec, "save").total_seconds())),
        opens=source,
        unless_exists=seen.record.file if is_new else record.pattern(seen.name),
        any_member=spec.allow_incomplete,
    )
    return Decision(_starting(seen, runsAs=_stored(cluster.runs_as)), Create(PODS, pod), AFTER_ACTION_SECONDS)


def _starting(seen: ObservedBackup, **more: Any) -> Object:
    return report(seen, "Pending", seen.last_error or "a pod is being started", **more)


def _stored(runs_as: Object) -> Object:
    return {key: value for key, value in runs_as.items() if key != "imagePullPolicy"}


def _unavailable(seen: ObservedBackup, spec: BackupSpec) -> str:
    """Returns the reason why the cluster cannot provide a snapshot now. Empty if it can."""
    name, cluster = spec.cluster, seen.cluster
    if cluster is None:
        return f"there is no RaftKVCluster {name} in this namespace"
    if cluster.spec.hibernates:
        return f"{name} hibernates"
    if any(one.get("ready") for one in cluster.members) or (cluster.opened and spec.allow_incomplete):
        return ""
    remedy = ": to back up a surviving member without a quorum, set spec.allowIncomplete" if cluster.opened else ""
    return f"no member of {name} is ready{remedy}"


def _watch(seen: ObservedBackup, spec: BackupSpec, task: Task, pod: Object) -> Decision:
    """Reports the progress or the outcome of the pod."""
    if not attempt.removable(seen):
        message = f"the pod {pod_name(seen.name)} belongs to something else: delete it, or this backup"
        return Decision(report(seen, "Pending", message), None, POLL_SECONDS)
    counted = pod["metadata"]["uid"] == seen.status.get("failedPod")
    if seen.task != task or counted or attempt.pulls_other_image(pod, objects.user_for(task, seen.runs_as)):
        return remove_pod(seen)
    if not attempt.finished(pod):
        phase = "Running" if attempt.running(pod) else "Pending"
        message = held_up(pod["status"]) or (_ACTIVITY[task] if phase == "Running" else "a pod is being started")
        started = seen.status.get("startedAt") or format_time(seen.now)
        return Decision(report(seen, phase, message, startedAt=started), None, POLL_SECONDS)
    result, files = attempt.result(pod), _files(seen, pod)
    if files is not None and seen.record.file in files:
        return annotate(seen, record.adopting(seen.record.file))  # an earlier pod saved it, and its result was lost
    if files is not None:
        return _searched(seen, spec, files) if task == "search" else _name_in_use(seen, spec, files)
    if attempt.succeeded(pod) and all(isinstance(result.get(one), int) for one in ("revision", "bytes", "keys")):
        return _complete(seen, spec, pod, result)
    place = spec.to.shown(seen.file)
    if task == "verify" and result.get("missing"):
        return _file_missing(seen, f"this backup was applied again, and its file {place} does not exist")
    if task == "verify" and attempt.termination(pod).get("exitCode") in _DAMAGED_EXIT_CODES:
        return _fail(seen, f"the file {place} cannot be restored: {attempt.failure(pod)}", "FileChanged")
    return _count_failure(seen, task, pod)


def _files(seen: ObservedBackup, pod: Object) -> list[str] | None:
    """Returns the files of this backup's name that the pod listed, or None if its result contains no list."""
    files = attempt.result(pod).get("files")
    return [one for one in files if record.belongs_to(seen.name, str(one))] if isinstance(files, list) else None


def _searched(seen: ObservedBackup, spec: BackupSpec, files: list[str]) -> Decision:
    if len(files) == 1:
        return annotate(seen, record.adopting(files[0]))
    if files:
        return _name_in_use(seen, spec, files)
    if _cannot_be_new(seen, spec):
        place = spec.to.shown(f"{spec.cluster}/{seen.name}.*.db")
        return _file_missing(seen, f"this backup can only refer to an existing file, and there is no {place}")
    return Decision(report(seen, "Pending", "no earlier file has this name", searched=True), None, AFTER_ACTION_SECONDS)


def _name_in_use(seen: ObservedBackup, spec: BackupSpec, files: list[str]) -> Decision:
    message = (
        f"{spec.to.shown(spec.cluster)} already has {', '.join(files)} from an earlier backup with this name. To use "
        f"such a file, create this object again with the annotation {record.ANNOTATION_FILE} set to the file's name. "
        "To take a new backup, choose another name, or create it again with spec.reuseName"
    )
    return _fail(seen, message, "NameInUse")


def _file_missing(seen: ObservedBackup, problem: str) -> Decision:
    return _fail(seen, f"{problem}: use another backup, or take a new one under another name", FILE_MISSING)


def _fail(seen: ObservedBackup, message: str, reason: str = "") -> Decision:
    return Decision(report(seen, "Failed", message, reason), None, AFTER_ACTION_SECONDS)


def _complete(seen: ObservedBackup, spec: BackupSpec, pod: Object, result: Mapping[str, Any]) -> Decision:
    place, recorded = spec.to.shown(seen.file), seen.record.result or {}
    contents = {"revision": result["revision"], "sizeBytes": result["bytes"], "hash": result.get("hash")}
    for name, value in contents.items():
        if recorded.get(name, value) != value:
            message = f"the file {place} is not the one that was saved: its {name} is {value}, not {recorded[name]}"
            return _fail(seen, message, "FileChanged")
    existed = seen.task == "verify"
    incomplete = not result.get("quorum", True) or recorded.get("possiblyIncomplete")
    saved_at = parse_time(recorded.get("completedAt") or (result.get("saved_at") if existed else None)) or seen.now
    # A file does not contain the cluster id, and an existing one may be from an earlier cluster with this name.
    asked = "" if existed else (pod["metadata"].get("annotations") or {}).get(objects.ANNOTATION_CLUSTER_ID, "")
    message = f"{result['keys']} keys, opened once"
    if existed:
        message += f"; this is the existing file from {format_time(saved_at)}"
    if incomplete:
        message += "; possibly incomplete: the member had no quorum, so newer writes may be missing"
    status = report(
        seen,
        "Completed",
        message,
        **contents,
        completedAt=format_time(saved_at),
        place=place,
        size=size(result["bytes"]),
        keys=result["keys"],
        clusterID=recorded.get("clusterID", asked),
        possiblyIncomplete=True if incomplete else None,
        runsAs=seen.status.get("runsAs") or _stored(objects.user_for("verify", seen.runs_as)),
    )
    return Decision(status, None, AFTER_ACTION_SECONDS)


def _count_failure(seen: ObservedBackup, task: Task, pod: Object) -> Decision:
    """Counts the attempt and sets the time of the next one.

    Only the deadline ends verification: a storage outage of a few minutes must not fail every re-applied backup.
    """
    failures = int(seen.status.get("failures", 0)) + 1
    limited = task != "verify"
    last = limited and failures >= MAX_FAILURES
    pause = min(FIRST_PAUSE * 2 ** min(failures - 1, 16), LAST_PAUSE)
    status = report(
        seen,
        "Failed" if last else "Pending",
        f"{attempt.failure(pod)} (try {failures}{f' of {MAX_FAILURES}' if limited else ''})",
        failures=failures,
        failedPod=pod["metadata"]["uid"],
        nextTry=None if last else format_time(seen.now + pause),
    )
    return Decision(status, None, AFTER_ACTION_SECONDS)


def _check(seen: ObservedBackup, spec: BackupSpec) -> Decision:
    """Checks that the file of a completed backup still exists. Only an answer from the storage fails the backup."""
    pod, request = seen.pod, seen.raw["metadata"]["annotations"][ANNOTATION_CHECK]
    if pod is None:
        body = objects.search_pod(seen.raw, spec.to, seen.record.file, seen.runs_as)
        return Decision({}, Create(PODS, body), AFTER_ACTION_SECONDS)
    current = seen.task == "search" and (pod["metadata"].get("annotations") or {}).get(ANNOTATION_CHECK) == request
    if not current:
        return remove_pod(seen, POLL_SECONDS)
    if not attempt.finished(pod) and seen.since(pod["metadata"]["creationTimestamp"]) < CHECK_TIME_LIMIT:
        return Decision({}, None, POLL_SECONDS)
    files = _files(seen, pod)
    if files == []:
        return _file_missing(seen, f"the file {spec.to.shown(seen.file)} no longer exists")
    confirmed = {"fileSeenAt": format_time(seen.now)} if files else {}
    return Decision({"checkedFor": request, **confirmed}, None, AFTER_ACTION_SECONDS)
