"""The archive of a schedule: its Deployment, and conditions derived from the archiver's progress. Pure."""

from __future__ import annotations

import hashlib
import json
from collections.abc import Sequence
from copy import deepcopy
from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import Final

import durationpy

from raftkv_operator.api import constants
from raftkv_operator.api.crd_status import (
    ConditionStatus,
    ScheduleRestoreDrillStatus,
)
from raftkv_operator.api.types import Object
from raftkv_operator.backups import objects
from raftkv_operator.backups.objects import ARCHIVE_CONTAINER, LABEL_SCHEDULE, Cluster
from raftkv_operator.backups.spec import ArchiveSpec, ScheduleSpec
from raftkv_operator.observe.containers import container_spec, container_status, current_termination, exit_message
from raftkv_operator.observe.interfaces import DEPLOYMENTS
from raftkv_operator.observe.object_views import blocked_reason, controller_uid, one_line
from raftkv_operator.observe.timestamps import format_time, parse_time
from raftkv_operator.resources.common import covers, includes
from raftkv_operator.resources.common_metadata import with_common_metadata
from raftkv_operator.resources.writes import Create, Delete, Replace
from raftkv_operator.status.condition import Condition

ARCHIVING: Final = "Archiving"
RESTORE_VERIFIED: Final = "RestoreVerified"
LAG_ALLOWANCE: Final = timedelta(minutes=1)
"""Age that the newest archived revision may have beyond twice ``archive.every``."""
DRILL_ALLOWANCE: Final = timedelta(hours=1)
"""Age that the last successful drill may have beyond twice ``archive.drillEvery``, as in the alert."""


@dataclass(frozen=True, slots=True)
class Progress:
    """The progress that an archiver reports."""

    revision: int = 0
    age_seconds: float | None = None
    """Age of the newest restorable point; None if nothing can be restored."""
    error: str = ""
    drill_time: datetime | None = None
    """Time of the last successful drill."""
    drill_revision: int = 0
    drill_error: str = ""
    """Why the latest drill failed; empty if it succeeded or none has run."""


@dataclass(frozen=True, slots=True)
class Archive:
    """The observed state of a schedule's archive."""

    deployment: Object | None = None
    pod: Object | None = None
    progress: Progress | None = None
    probe_error: str = ""
    """Why a running pod did not report its progress."""


def current_pod(pods: Sequence[Object], spec: ScheduleSpec, cluster: Cluster) -> Object | None:
    """Returns the newest pod that archives this cluster ID to this location, or None.

    The progress of any other archive says nothing about this one.
    """
    place = objects.archive_place(spec.to, cluster)
    live = [
        item
        for item in pods
        if "deletionTimestamp" not in item["metadata"] and (item.get("status") or {}).get("phase") != "Failed"
        if place in container_spec(item["spec"], ARCHIVE_CONTAINER).get("args", ())
    ]
    return max(live, key=lambda item: str(item["metadata"].get("creationTimestamp", "")), default=None)


def address(pod: Object | None) -> str:
    """Returns the IP address of a pod whose archiver is running, otherwise an empty string."""
    if pod is None or "running" not in (container_status(pod, ARCHIVE_CONTAINER).get("state") or {}):
        return ""
    return str(pod["status"].get("podIP", ""))


def reconcile(
    schedule: Object, spec: ScheduleSpec, cluster: Cluster | None, observed: Archive
) -> Create | Replace | Delete | None:
    """Returns the action that creates, updates or deletes the archive's Deployment, or None if none is needed now."""
    actual = observed.deployment
    if actual is not None and ("deletionTimestamp" in actual["metadata"] or not _manageable(schedule, actual)):
        return None
    if spec.archive is None or spec.suspend:
        return None if actual is None else Delete(DEPLOYMENTS, actual["metadata"]["name"], actual["metadata"]["uid"])
    if cluster is None or not cluster.cluster_id:
        return None
    body = with_common_metadata(cluster.spec, DEPLOYMENTS, objects.archive(schedule, spec.to, spec.archive, cluster))
    template = body["spec"]["template"]
    annotations = template["metadata"].setdefault("annotations", {})
    # The hash reveals removed fields, which a comparison with the server's defaulted copy cannot.
    annotations[constants.ANNOTATION_POD] = hashlib.sha256(json.dumps(template, sort_keys=True).encode()).hexdigest()[
        :16
    ]
    if actual is None:
        return Create(DEPLOYMENTS, body)
    if controller_uid(actual) and _up_to_date(actual, body):
        labelled = with_common_metadata(cluster.spec, DEPLOYMENTS, actual)
        return Replace(DEPLOYMENTS, labelled) if labelled != actual else None
    # While no member is ready, it is unknown which image runs and whether the members accept TLS.
    if not any(item.get("ready") for item in cluster.members):
        return None
    body["metadata"]["resourceVersion"] = actual["metadata"]["resourceVersion"]
    return Replace(DEPLOYMENTS, body)


def _manageable(schedule: Object, deployment: Object) -> bool:
    """Returns whether the Deployment is the schedule's own, or an ownerless copy of it such as Velero restores."""
    if controller_uid(deployment):
        return bool(controller_uid(deployment) == schedule["metadata"]["uid"])
    ours = {constants.LABEL_MANAGED_BY: constants.MANAGED_BY, LABEL_SCHEDULE: schedule["metadata"]["name"]}
    return covers(deployment["metadata"].get("labels"), ours)


def _up_to_date(actual: Object, body: Object) -> bool:
    wanted = deepcopy(body["spec"])
    # The API server normalizes quantities and drops empty values. The hash covers these fields.
    wanted["template"]["spec"].pop("tolerations", None)
    for container in wanted["template"]["spec"]["containers"]:
        del container["resources"]
    # A webhook may have added containers, variables or volumes.
    return includes(actual.get("spec"), wanted)


def archiving(schedule: Object, spec: ArchiveSpec, observed: Archive) -> Condition:
    """Returns the ``Archiving`` condition, which is True only while the newest archived revision is recent."""
    progress = observed.progress
    if observed.deployment is not None and not _manageable(schedule, observed.deployment):
        name = observed.deployment["metadata"]["name"]
        message = f"the Deployment {name} has another owner. Delete it, or rename this schedule"
        return Condition(ARCHIVING, "False", "NotRunning", message)
    if progress is None:
        if observed.probe_error and not _pod_failure(observed.pod):
            return Condition(
                ARCHIVING, "Unknown", "Unreachable", f"the archiver does not respond: {observed.probe_error}"
            )
        return Condition(ARCHIVING, "False", "NotRunning", f"the archiver is not running: {_not_running(observed)}")
    cause = f": {progress.error}" if progress.error else ""
    if progress.age_seconds is None:
        message = f"nothing can be restored until a snapshot is stored{cause}"
        return Condition(ARCHIVING, "False", "NothingRestorable", message)
    limit = (LAG_ALLOWANCE + 2 * durationpy.from_str(spec.every)).total_seconds()
    if progress.age_seconds > limit:
        cause = cause or ": see the log of the archive's pod"
        message = f"the newest archived revision, {progress.revision}, is more than {limit:.0f} s old{cause}"
        return Condition(ARCHIVING, "False", "Behind", message)
    return Condition(ARCHIVING, "True", "Running", f"the newest archived revision is at most {limit:.0f} s old")


def _pod_failure(pod: Object | None) -> str:
    if pod is None:
        return ""
    state = container_status(pod, ARCHIVE_CONTAINER)
    return exit_message(pod, ARCHIVE_CONTAINER, current_termination(state)) or blocked_reason(pod.get("status") or {})


def _not_running(observed: Archive) -> str:
    if observed.pod is not None:
        return _pod_failure(observed.pod) or "its pod is starting"
    for item in ((observed.deployment or {}).get("status") or {}).get("conditions") or ():
        if (item.get("type"), item.get("status")) == ("ReplicaFailure", "True"):
            return one_line(item.get("message") or "its pod was rejected")
    return "it has no pod yet"


def last_drill(
    spec: ScheduleSpec, cluster: Cluster, observed: Archive, previous: ScheduleRestoreDrillStatus
) -> ScheduleRestoreDrillStatus | None:
    """Returns ``status.restoreDrill``.

    The last success is kept while the archiver is down, but only for the same archive.
    """
    place = spec.to.shown(objects.archive_path(cluster))
    if observed.progress is None or observed.progress.drill_time is None:
        return previous.copy() if previous.get("archive") == place else None
    time = format_time(observed.progress.drill_time)
    return {"archive": place, "lastSuccessTime": time, "revision": observed.progress.drill_revision}


def restore_verified(
    every: str,
    cluster: Cluster,
    observed: Archive,
    last: ScheduleRestoreDrillStatus | None,
    previous: ConditionStatus,
    now: datetime,
) -> Condition:
    """Returns the ``RestoreVerified`` condition, which is True only while the latest drill succeeded and is recent.

    ``previous`` is the condition as last written. Its transition time shows how long the first drill has been pending.
    """
    limit = DRILL_ALLOWANCE + 2 * durationpy.from_str(every)
    text = "the first restore drill is overdue: see the log of the archive's pod"
    first_overdue = Condition(RESTORE_VERIFIED, "False", "DrillOverdue", text)
    # The report stays until a drill ends, or each restart of the archiver would reset the deadline.
    reported = last is None and previous.get("message") == text
    if observed.progress is None:
        if reported:
            return first_overdue
        return Condition(
            RESTORE_VERIFIED,
            "Unknown",
            "NotRunning",
            "restore drills run in the archiver, which is not reporting its status",
        )
    if observed.progress.drill_error:
        message = f"the restore drill failed: {observed.progress.drill_error}"
        return Condition(RESTORE_VERIFIED, "False", "DrillFailed", message)
    time = parse_time(last["lastSuccessTime"]) if last is not None else None
    if last is None or time is None:
        since = parse_time(previous.get("lastTransitionTime")) if previous.get("status") == "Unknown" else None
        if reported or (since is not None and now - since > limit):
            return first_overdue
        return Condition(RESTORE_VERIFIED, "Unknown", "DrillPending", "the first restore drill has not finished")
    if now - time > limit:
        message = f"no restore drill has succeeded since {last['lastSuccessTime']}: see the log of the archive's pod"
        return Condition(RESTORE_VERIFIED, "False", "DrillOverdue", message)
    message = f"revision {last['revision']} was restored from the archive and has the same hash as the cluster"
    return Condition(RESTORE_VERIFIED, "True", "HashMatches", message)
