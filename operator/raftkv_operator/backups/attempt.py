"""The observed state of one backup, and the handling of its pod that all of its tasks share. Pure."""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import Any, Final, Unpack

from raftkv_operator.api import constants
from raftkv_operator.api.cluster_defaults import IMAGE
from raftkv_operator.api.conditions import find_condition
from raftkv_operator.api.crd_status import (
    BackupStatus,
    BackupStatusPatch,
)
from raftkv_operator.api.types import ClusterSpec, Object
from raftkv_operator.backups.decision import AFTER_ACTION_SECONDS, POLL_SECONDS, Decision
from raftkv_operator.backups.objects import CONTAINER, FINALIZER, LABEL_BACKUP, LABEL_TASK, OPEN_CONTAINER, Cluster
from raftkv_operator.backups.record import Record
from raftkv_operator.observe.containers import container_spec, container_status, exit_message
from raftkv_operator.observe.interfaces import BACKUPS, PODS
from raftkv_operator.observe.object_views import blocked_reason, controller_uid
from raftkv_operator.observe.timestamps import parse_time
from raftkv_operator.resources import helper_pods
from raftkv_operator.resources.writes import Delete, Patch
from raftkv_operator.status.condition import Condition

TERMINAL_PHASES: Final = ("Completed", "Failed")
"""Terminal phases, after which no further attempt is made."""
FILE_MISSING: Final = "FileMissing"
"""Reason of the ``Failed`` condition when the storage answered and the file is not there."""
UNVERIFIED: Final = "Unverified"
"""Reason of the ``Complete`` condition when the file exists and no available key decrypts it."""
_PULL_FAILURES: Final = ("ErrImagePull", "ImagePullBackOff", "ErrImageNeverPull", "InvalidImageName")


@dataclass(frozen=True, slots=True)
class ObservedBackup:
    """The observed state of one backup."""

    raw: Object
    now: datetime
    pod: Object | None = None
    cluster: Cluster | None = None
    last_error: str = ""
    """Why the last step of this operator failed; empty if it succeeded."""
    waiting: Sequence[Cluster] = ()
    """Clusters in the namespace that wait to restore this backup."""
    verifying: int = 0
    """Number of pods in the namespace that verify a backup."""
    default_repository: str = IMAGE

    @property
    def status(self) -> BackupStatus:
        """The status as last written."""
        return self.raw.get("status") or {}

    @property
    def name(self) -> str:
        """The object's name."""
        return str(self.raw["metadata"]["name"])

    @property
    def record(self) -> Record:
        """The backup's file and recorded result."""
        return Record.read(self.raw)

    @property
    def file(self) -> str:
        """Path of the file within ``spec.to``."""
        return f"{self.raw['spec']['cluster']}/{self.record.file}"

    @property
    def task(self) -> str:
        """The task of the backup's own pod; empty if it has none."""
        pod = self.pod
        if pod is None or controller_uid(pod) != self.raw["metadata"]["uid"]:
            return ""
        return str((pod["metadata"].get("labels") or {}).get(LABEL_TASK, "save"))

    @property
    def has_finalizer(self) -> bool:
        """Whether the object has the finalizer."""
        return FINALIZER in (self.raw["metadata"].get("finalizers") or ())

    @property
    def runs_as(self) -> Object:
        """Settings for a pod that needs only the storage, and therefore must also run when the cluster is gone."""
        cluster = self.cluster or next(iter(self.waiting), None)
        default = helper_pods.runs_as(ClusterSpec(image_repository=self.default_repository))
        stored: Mapping[str, Any] = self.status.get("runsAs") or {}
        if cluster is None:
            return {**default, **stored}
        # The user that wrote the file may delete it. The stored image is known to run if the backup completed.
        kept = ["securityContext"]
        if not cluster.member_pods and "completedAt" in self.status:
            kept += ["image", "imagePullSecrets"]
        return {**cluster.runs_as, **{key: stored[key] for key in kept if key in stored}}

    def since(self, moment: str | None) -> timedelta:
        """Returns the time since a timestamp, or zero if it is unset."""
        return self.now - (parse_time(moment) or self.now)


def is_unverified(status: BackupStatus) -> bool:
    """Returns whether the backup's file could not be decrypted."""
    return find_condition(status, "Complete").get("reason") == UNVERIFIED


def report(
    observed: ObservedBackup, phase: str, message: str, /, reason: str = "", **more: Unpack[BackupStatusPatch]
) -> BackupStatusPatch:
    """Returns a backup's status, with the conditions ``Complete`` and ``Failed`` as a Job has them."""
    generation = int(observed.raw["metadata"].get("generation", 1))
    conditions = [
        Condition(kind, "True" if phase == terminal_phase else "False", reason or phase, message)
        for kind, terminal_phase in (("Complete", "Completed"), ("Failed", "Failed"))
    ]
    if phase != "Completed":
        # Helm and Flux read only these two conditions (kstatus).
        abnormal = Condition("Stalled" if phase == "Failed" else "Reconciling", "True", reason or phase, message)
        conditions.append(abnormal)
    entries = [item.entry(observed.status, generation, observed.now) for item in conditions]
    kept: BackupStatusPatch = {} if phase == "Deleting" else {"conditions": entries}
    return {"observedGeneration": generation, "phase": phase, "message": message, **kept, **more}


def set_finalizer(observed: ObservedBackup, *, wanted: bool) -> Decision:
    """Adds or removes the finalizer that deletes the file with the object."""
    if observed.has_finalizer == wanted:
        return Decision({})
    others = [item for item in observed.raw["metadata"].get("finalizers") or () if item != FINALIZER]
    patch = {"metadata": {"finalizers": [*others, *([FINALIZER] if wanted else [])]}}
    return Decision({}, Patch(BACKUPS, observed.name, patch), AFTER_ACTION_SECONDS)


def annotate(observed: ObservedBackup, annotations: Mapping[str, str]) -> Decision:
    """Adds annotations to the backup."""
    return Decision(
        {}, Patch(BACKUPS, observed.name, {"metadata": {"annotations": dict(annotations)}}), AFTER_ACTION_SECONDS
    )


def removable(observed: ObservedBackup) -> bool:
    """Returns whether the pod is this backup's own, or an ownerless copy of it such as Velero restores."""
    if observed.pod is None:
        return False
    labels = observed.pod["metadata"].get("labels") or {}
    labelled = (
        labels.get(LABEL_BACKUP) == observed.name and labels.get(constants.LABEL_MANAGED_BY) == constants.MANAGED_BY
    )
    return bool(observed.task) or (labelled and not controller_uid(observed.pod))


def remove_pod(observed: ObservedBackup, requeue_seconds: float = AFTER_ACTION_SECONDS) -> Decision:
    """Deletes the backup's pod. ``requeue_seconds`` is the delay until the next pass if there is no pod to delete."""
    pod = observed.pod
    if pod is None or not removable(observed):
        return Decision({}, None, requeue_seconds)
    if "deletionTimestamp" in pod["metadata"]:
        return Decision({}, None, POLL_SECONDS)
    return Decision({}, Delete(PODS, pod["metadata"]["name"], pod["metadata"]["uid"]), AFTER_ACTION_SECONDS)


def succeeded(pod: Object) -> bool:
    """Returns whether the backup container exited with 0. A sidecar may keep the pod itself running."""
    return helper_pods.phase(pod, CONTAINER) == "Succeeded"


def finished(pod: Object) -> bool:
    """Returns whether the backup container has exited or will never start."""
    return helper_pods.phase(pod, CONTAINER) in ("Succeeded", "Failed")


def running(pod: Object) -> bool:
    """Returns whether the backup container or its init container is running."""
    states = [container_status(pod, name).get("state") or {} for name in (OPEN_CONTAINER, CONTAINER)]
    return any("running" in item for item in states) or (
        not any(states) and helper_pods.phase(pod, CONTAINER) == "Running"
    )


def pulls_other_image(pod: Object, user: Object) -> bool:
    """Returns whether the pod's image cannot be pulled, and a new pod would use another image."""
    states = (container_status(pod, name).get("state") or {} for name in (OPEN_CONTAINER, CONTAINER))
    stuck = any((item.get("waiting") or {}).get("reason") in _PULL_FAILURES for item in states)
    return stuck and container_spec(pod["spec"], CONTAINER).get("image") != user["image"]


def termination(pod: Object, container: str = CONTAINER) -> Mapping[str, Any]:
    """Returns the ``terminated`` state of a container. Empty if it has not exited."""
    return (container_status(pod, container).get("state") or {}).get("terminated") or {}


def result(pod: Object) -> Mapping[str, Any]:
    """Returns the JSON object in the backup container's termination message. Empty if there is none."""
    try:
        found = json.loads(termination(pod).get("message") or "")
    except ValueError:
        return {}
    return found if isinstance(found, dict) else {}


def failure(pod: Object) -> str:
    """Returns the reason why a finished pod has no usable result."""
    if succeeded(pod):
        return "the pod exited without a result: its image is too old, or is not a RaftKV image"
    container = OPEN_CONTAINER if termination(pod, OPEN_CONTAINER).get("exitCode") else CONTAINER
    cause = exit_message(pod, container, termination(pod, container)) or blocked_reason(pod["status"])
    return cause or "the pod failed without a message"
