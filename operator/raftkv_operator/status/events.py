"""Kubernetes Events for a cluster. Each transition causes one Event, so a reconciled cluster causes none.

Transitions are detected by comparing the new status with the stored one, so a restarted operator repeats no Event. An
Event's name is derived from its content and the time of the transition. Creating it twice therefore causes a conflict
instead of a duplicate.
"""

from __future__ import annotations

import hashlib
import re
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass
from datetime import datetime
from typing import Final

from raftkv_operator.api import constants, reasons
from raftkv_operator.api.conditions import find_condition
from raftkv_operator.api.crd_status import ClusterStatus, ConditionStatus
from raftkv_operator.api.types import Object
from raftkv_operator.api.wording import count, sentence
from raftkv_operator.diagnose import integrity
from raftkv_operator.diagnose.blockers import REASON_BLOCKED
from raftkv_operator.diagnose.ignored import NOT_APPLICABLE
from raftkv_operator.diagnose.remarks import BOOTSTRAP_IGNORED
from raftkv_operator.observe.replication import MISSED_WRITES, TWO_WRITERS
from raftkv_operator.observe.state import Observed
from raftkv_operator.observe.timestamps import format_time
from raftkv_operator.status import defragmentation
from raftkv_operator.status.condition import SEPARATOR, Condition
from raftkv_operator.status.planned import REASON_PLANNED, only_planned
from raftkv_operator.status.report import Report
from raftkv_operator.status.spread import REASON_MAJORITY, VOTERS_SPREAD
from raftkv_operator.status.upgrade import FINAL, MOVING, UPDATED, requirement


@dataclass(frozen=True, slots=True)
class Event:
    """The reason and message of a Kubernetes Event. The table of reasons determines its type."""

    reason: str
    message: str


RECONCILE_ERROR: Final = "ReconcileError"
"""Reason of the ``Ready`` condition while one of the operator's steps is failing."""


_CONDITION_EVENTS: Final[dict[tuple[str, str], str]] = {
    ("Available", "True"): "Available",
    ("Ready", "True"): "AsWished",
    ("Stalled", "True"): "Stalled",
    ("Degraded", "True"): "MembersNotReady",
    (VOTERS_SPREAD, "False"): REASON_MAJORITY,
    ("LogBufferReady", "False"): "LogBufferNotReady",
    ("CertificatesReady", "False"): "CertificatesNotReady",
}
_BY_REASON: Final = ("Stalled", "LogBufferReady", "Degraded", VOTERS_SPREAD)
"""Conditions whose Event has the condition's reason, and is repeated when that reason changes."""
_FOLLOW_EVENTS: Final[dict[str, str]] = {
    "Ignored": "BootstrapIgnored",
    "Following": "SourceFollowed",
    "CuttingOver": "CutoverBegun",
    "CutoverFailed": "CutoverFailed",
    "Promoting": "PromotionBegun",
    "TakingOver": "SourceRefusesWrites",
    "Done": "CutoverDone",
}
"""Phases of ``status.follow`` that cause an Event when entered, with the Event's reason."""
_VERSION_REACHED: Final = "VersionReached"
_QUORUM: Final[dict[str, str]] = {"Critical": "QuorumCritical", "Lost": "QuorumLost"}


def transitions(report: Report, old: ClusterStatus) -> Iterator[Event]:
    """Yields the Events for the transition from the old status to the new one."""
    status, before = report.status, {c["type"]: c for c in old.get("conditions", ())}
    yield from _conditions(status, before)
    yield from _errors(report, before)
    yield from _upgrade(report, old, before)
    already_reported = BOOTSTRAP_IGNORED in old.get("message", "")
    if report.restore_ignored and not already_reported:
        yield Event("BootstrapIgnored", status["message"])
    yield from _follow(status, old)
    yield from (Event(reason, message) for reason, message in _new_notices(report.notices, old))
    yield from _members(status, old)
    yield from (Event("DataRepaired", message) for message in _repairs(status, old))
    yield from (Event(*outcome) for outcome in defragmentation.outcomes(status, old))
    yield from _quorum(status, old)


def _conditions(status: ClusterStatus, before: Mapping[str, ConditionStatus]) -> Iterator[Event]:
    buffer = find_condition(status, "LogBufferReady")
    degraded = find_condition(status, "Degraded")
    for condition in status.get("conditions", ()):
        kind, value = condition["type"], condition["status"]
        was = before.get(kind, {})
        reported = _CONDITION_EVENTS.get((kind, value))
        # A changed reason with an unchanged status is also reported if the reason determines the user's response.
        changed = was.get("status") != value or (kind in _BY_REASON and was["reason"] != condition["reason"])
        # Planned work needs no Warning, and Degraded has already reported an alarm for which the cluster stalls.
        if condition["reason"] == REASON_PLANNED or (
            kind == "Stalled" and condition["reason"] == degraded.get("reason")
        ):
            continue
        # A stall needs no second Event if LogBufferReady reports, or has already reported, the same reason.
        if kind == "Stalled" and buffer.get("status") == "False" and buffer.get("reason") == condition["reason"]:
            continue
        if reported is not None and changed:
            yield Event(condition["reason"] if kind in _BY_REASON else reported, condition["message"])


def _follow(status: ClusterStatus, old: ClusterStatus) -> Iterator[Event]:
    follow = status.get("follow") or {}
    phase = follow.get("phase", "")
    if phase in _FOLLOW_EVENTS and phase != (old.get("follow") or {}).get("phase"):
        yield Event(_FOLLOW_EVENTS[phase], follow["message"])
    for text, reason in ((MISSED_WRITES, "CutoverMissedWrites"), (TWO_WRITERS, "TwoWriters")):
        if text in follow.get("message", "") and text not in (old.get("follow") or {}).get("message", ""):
            yield Event(reason, follow["message"])


def _quorum(status: ClusterStatus, old: ClusterStatus) -> Iterator[Event]:
    recovery = status.get("recovery") or {}
    if recovery and not old.get("recovery"):
        command = f": {recovery['command']}" if "command" in recovery else ""
        yield Event("QuorumNeedsPerson", recovery["message"] + command)
    # A status without a leader omits votingMembers, and the stored one keeps its value.
    at_risk = _quorum_warning({**old, **status})
    # The quorum is unknown between the crash of a host and the time at which Kubernetes notices it.
    was_hidden = find_condition(old, "Available").get("status") == "Unknown"
    recovering = not was_hidden and old.get("quorum") not in ("Safe", "Critical", status.get("quorum"))
    if at_risk and at_risk != _quorum_warning(old) and not recovering:
        text = next((c["message"] for c in status["conditions"] if c["type"] == "QuorumSafe"), "")
        yield Event(at_risk, text or "A majority of the voters is unreachable")


def _quorum_warning(status: ClusterStatus) -> str:
    """Returns the reason of the Warning Event that a status requires for its quorum. Empty if none is required.

    A sole voter never has a voter to spare, and its planned restart is expected to pause the cluster.
    """
    quorum, sole = status.get("quorum", ""), status.get("votingMembers") == 1
    if quorum == "Critical" and (sole or only_planned(status)):
        return ""
    if quorum == "Lost" and (status.get("phase") == "Deleting" or (sole and only_planned(status))):
        return ""
    return _QUORUM.get(quorum, "")


def _members(status: ClusterStatus, old: ClusterStatus) -> Iterator[Event]:
    """Yields a Warning for each member that is blocked for a new reason.

    Reasons that ``LogBufferReady`` or ``Stalled`` report are skipped, because those conditions have their own Events.
    """
    reported = {c["reason"] for c in status.get("conditions", ()) if c["type"] in ("LogBufferReady", "Stalled")}
    before = {m["name"]: m.get("reason") for m in old.get("members", ())}
    for member in status.get("members", ()):
        reason, message = member.get("reason"), member.get("message")
        if reason and message and reason not in reported and before.get(member["name"]) != reason:
            yield Event(reason, f"{member['name']}: {message}")


def _upgrade(report: Report, old: ClusterStatus, before: Mapping[str, ConditionStatus]) -> Iterator[Event]:
    """Yields Events when a version change starts, when it completes, and when the upgrade is finalized."""
    status = report.status
    current, previous = find_condition(status, UPDATED), before.get(UPDATED, {})
    if current.get("reason") != previous.get("reason"):
        if current.get("reason") in MOVING:
            yield Event(current["reason"], report.progress)
        elif previous.get("reason") in MOVING and current.get("status") == "True":
            yield Event(_VERSION_REACHED, current["message"])
    risen = status.get("featureLevel", 0) > old.get("featureLevel", 0)
    if risen and before.get(FINAL, {}).get("status") == "False":  # a new cluster starts at its final level
        oldest = status.get("oldestVersion")
        yield Event(FINAL, "The upgrade is finalized" + (f". {requirement(oldest)}" if oldest else ""))


def _errors(report: Report, before: Mapping[str, ConditionStatus]) -> Iterator[Event]:
    """Yields one Warning for each cause of a failing step, however often the step is retried.

    Only the errors are compared. The message also has progress, alarms and failed observations, which change meanwhile.
    """
    status = report.status
    ready = find_condition(status, "Ready")
    if ready.get("reason") != RECONCILE_ERROR or find_condition(status, "Stalled").get("reason") == REASON_BLOCKED:
        return
    reported = before.get("Ready", {})
    members = [member["name"] for member in status.get("members", ())]
    stored = _cause(reported["message"], members) if reported.get("reason") == RECONCILE_ERROR else ""
    causes = (_cause(sentence(error), members).removesuffix(".") for error in report.errors or (ready["message"],))
    if not all(re.search(rf"{re.escape(cause)}\.?($|[.;] )", stored) for cause in causes):
        yield Event(RECONCILE_ERROR, ready["message"])


def _cause(message: str, members: list[str]) -> str:
    """Returns an error message without member names, so that messages can be compared by cause.

    An error that affects several members is reported for the first of them, which may differ between passes.
    """
    if not members:
        return message
    cluster = members[0].rpartition("-")[0]
    return re.sub(rf"\b{re.escape(cluster)}-\d+\b", "", message)


def event_object(event: Event, observed: Observed, moment: datetime) -> Object:
    """Returns the Kubernetes Event object for ``event``. It refers to the custom resource and has no owner."""
    digest = hashlib.sha256(
        f"{observed.uid}/{event.reason}/{event.message}/{format_time(moment)}".encode()
    ).hexdigest()[:16]
    return {
        "apiVersion": "v1",
        "kind": "Event",
        "metadata": {"name": f"{observed.name}.{digest}", "namespace": observed.namespace},
        "involvedObject": {
            "apiVersion": constants.API_VERSION,
            "kind": constants.KIND,
            "name": observed.name,
            "namespace": observed.namespace,
            "uid": observed.uid,
        },
        "reason": event.reason,
        "message": event.message[:1024],
        "type": "Normal" if event.reason in reasons.NORMAL_EVENTS else "Warning",
        "count": 1,
        "firstTimestamp": format_time(moment),
        "lastTimestamp": format_time(moment),
        "source": {"component": constants.FIELD_MANAGER},
        "reportingComponent": constants.FIELD_MANAGER,
        "reportingInstance": constants.FIELD_MANAGER,
    }


def _repairs(status: ClusterStatus, old: ClusterStatus) -> Iterator[str]:
    """Yields an Event message for each member that has finished a repair since ``old``."""
    before = {member["name"]: member.get("repairs", 0) for member in old.get("members", ())}
    for member in status.get("members", ()):
        name, total = member["name"], member.get("repairs", 0)
        if total > before.get(name, total):
            yield f"{name} has repaired damaged data ({count(total, 'repair')} on this disk)"


def _new_notices(found: Iterable[Condition], old: ClusterStatus) -> Iterator[tuple[str, str]]:
    """Yields the reason and message of each warning that the stored status does not contain."""
    for notice in found:
        stored = find_condition(old, notice.type)
        reported = _fingerprint(notice.type, stored["message"]) if stored.get("reason") == notice.reason else ""
        for part in notice.parts:
            if notice.reason != NOT_APPLICABLE and _fingerprint(notice.type, part) not in reported:
                yield notice.reason, part


def _fingerprint(kind: str, message: str) -> str:
    """Returns the text by which a message is recognized in the stored status."""
    if kind in integrity.TYPES:
        # Indexes, digests and counts change while the problem stays the same. The numbers in member names are kept.
        message = re.sub(r"(?<![-\w])[0-9a-f]+\b", "", message)
    return f"{SEPARATOR}{message}{SEPARATOR}"
