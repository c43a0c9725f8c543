"""Views of claims that have a member's name but record no identity, and of the pods that inspect their disks (M3)."""

from __future__ import annotations

import json
import re
from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from datetime import datetime, timedelta
from typing import Final, Self

from raftkv_operator.api.types import Object
from raftkv_operator.observe.containers import container_status, exit_message
from raftkv_operator.observe.object_views import blocked_reason, controller_uid, one_line
from raftkv_operator.observe.timestamps import parse_time

APPLICATION: Final = "raftkv-disk-inspection"
CONTAINER: Final = "inspect"
ANNOTATION_INSPECTS: Final = "raftkv.dev/inspects"
"""``NUMBER GENERATION CLAIM-UID``: the member, the spec from which the pod was built, and the claim that it mounts."""
INSPECTION_TIMEOUT: Final = timedelta(minutes=2)
"""Time after which a disk without a report counts as unreadable. A later report is still used."""
_UNFORMATTED: Final = "mount unformatted"
"""Part of the error with which k8s.io/mount-utils, which block drivers use, rejects a read-only mount."""


@dataclass(frozen=True, slots=True)
class DiskReport:
    """The result of ``raftkv identity``. The IDs are 0 for an empty disk."""

    cluster_id: int = 0
    member_id: int = 0
    disk_uuid: str = ""
    number: int = 0
    recovered_from: int = 0
    """ID of the cluster that was abandoned in favor of this disk's cluster, or 0."""
    host: str = ""
    """The host of the member's last log buffer."""
    undrained: bool = False
    oldest_version: str = ""

    @classmethod
    def parse(cls, text: str) -> Self | None:
        """Parses the command's JSON document. Returns None for any other text."""
        try:
            raw = json.loads(text)
            if raw["state"] == "empty":
                return cls()
            return cls(
                cluster_id=int(raw["cluster_id"], 16),
                member_id=int(raw["member_id"], 16),
                disk_uuid=str(raw["disk_uuid"]),
                number=int(raw["number"]),
                recovered_from=int(raw.get("recovered_from", "0"), 16),
                host=str(raw.get("host", "")),
                undrained=raw.get("log_buffer") == "undrained",
                oldest_version=str(raw.get("oldest_release", "")),
            )
        except (KeyError, TypeError, ValueError):
            return None


@dataclass(frozen=True, slots=True)
class InspectionView:
    """Observed state of an inspection pod. It has neither a report nor a problem while it is in progress."""

    name: str
    uid: str
    number: int
    generation: int
    claim_uid: str
    owner_uid: str
    deleting: bool
    report: DiskReport | None
    problem: str
    needs_events: bool = False
    """Whether the pod is overdue, and only its Events can show why."""
    unformatted: bool = False
    """Whether the volume's driver found no file system. That does not prove that the volume never had one."""

    def explained_by(self, warning: str) -> Self:
        """Returns this view with the message of the pod's latest Warning Event, which may be empty."""
        return replace(self, problem=one_line(warning).rstrip(".") or self.problem, unformatted=_UNFORMATTED in warning)

    @classmethod
    def read(cls, pod: Object, now: datetime) -> Self | None:
        """Builds the view from a Pod object. Returns None if the pod lacks its annotation."""
        meta, status = pod["metadata"], pod.get("status") or {}
        found = re.fullmatch(r"([0-9]+) ([0-9]+) (.+)", (meta.get("annotations") or {}).get(ANNOTATION_INSPECTS, ""))
        if found is None:
            return None
        terminated = (container_status(pod, CONTAINER).get("state") or {}).get("terminated") or {}
        report = DiskReport.parse(terminated.get("message", "")) if terminated.get("exitCode") == 0 else None
        late = now - (parse_time(meta.get("creationTimestamp")) or now) > INSPECTION_TIMEOUT
        problem = cause = ""
        if report is None and (terminated or late):
            cause = exit_message(pod, CONTAINER, terminated) or blocked_reason(status)
            problem = cause.rstrip(".") or f"pod {meta['name']} has no result, and its Events may show why"
        return cls(
            name=meta["name"],
            uid=meta["uid"],
            number=int(found[1]),
            generation=int(found[2]),
            claim_uid=found[3],
            owner_uid=controller_uid(pod),
            deleting="deletionTimestamp" in meta,
            report=report,
            problem=problem,
            needs_events=late and not terminated and not cause,
        )


@dataclass(frozen=True, slots=True)
class UnexplainedClaim:
    """A claim that has the name of a member's disk or log buffer, but lacks the operator's labels or annotations."""

    name: str
    uid: str
    number: int
    deleting: bool
    finalizers: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class SurvivingDisks:
    """The unexplained claims of a cluster, and their inspections. Mappings are keyed by member number."""

    claims: Mapping[int, UnexplainedClaim] = field(default_factory=dict)
    buffer_claims: tuple[UnexplainedClaim, ...] = ()
    inspections: Mapping[int, InspectionView] = field(default_factory=dict)
