"""Events: on transitions only, one object per transition, so that a cluster at rest is silent.

A transition is read off the status itself (the old one is what was last told), so that a restarted operator repeats
nothing. An Event's name is derived from what it says and from the transition's time: telling it twice is a conflict
and not a second Event.
"""

from __future__ import annotations

import hashlib
import re
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from datetime import datetime
from typing import Any, Final

from raftkv_operator.api import constants
from raftkv_operator.api.types import Object
from raftkv_operator.observe.views import Observed, format_time
from raftkv_operator.status.notices import new_notices
from raftkv_operator.status.planned import REASON_PLANNED, only_planned
from raftkv_operator.status.spread import REASON_MAJORITY, VOTERS_SPREAD
from raftkv_operator.status.upgrade import FINAL, MOVING, UPDATED, progress


@dataclass(frozen=True, slots=True)
class Event:
    """One thing that happened."""

    reason: str
    message: str
    warning: bool = False


RECONCILE_ERROR: Final = "ReconcileError"
"""Reason of ``Ready`` while something that the operator does fails."""

BOOTSTRAP_IGNORED: Final = "spec.bootstrap.restore is without effect"
"""What the sentence of the status says of an edit that came too late."""

_TOLD: Final[dict[tuple[str, str], tuple[str, bool]]] = {
    ("Available", "True"): ("Available", False),
    ("Ready", "True"): ("AsWished", False),
    ("Stalled", "True"): ("Stalled", True),
    ("Degraded", "True"): ("MembersNotReady", True),
    (VOTERS_SPREAD, "False"): (REASON_MAJORITY, True),
    ("LogBufferReady", "False"): ("LogBufferNotReady", True),
    ("CertificatesReady", "False"): ("CertificatesNotReady", True),
}
_BY_REASON: Final = ("Stalled", "LogBufferReady", "Degraded")
"""Conditions whose Event has the condition's reason, and is repeated when that reason changes."""
_MOVE: Final[dict[str, tuple[str, bool]]] = {
    "Ignored": ("BootstrapIgnored", True),
    "Following": ("SourceFollowed", False),
    "CuttingOver": ("CutoverBegun", False),
    "CutoverFailed": ("CutoverFailed", True),
    "Promoting": ("PromotionBegun", True),
    "TakingOver": ("SourceRefusesWrites", False),
    "Done": ("CutoverDone", False),
}
"""Words of ``status.follow`` that are worth an Event when they first hold."""
_MOVED: Final = "VersionReached"
_QUORUM: Final[dict[str, str]] = {"Critical": "QuorumCritical", "Lost": "QuorumLost"}


def transitions(status: Mapping[str, Any], old: Mapping[str, Any]) -> Iterator[Event]:
    """The Events that the step from the old status to the new one is worth."""
    before = {c["type"]: c for c in old.get("conditions", ())}
    buffer: Mapping[str, Any] = next((c for c in status.get("conditions", ()) if c["type"] == "LogBufferReady"), {})
    degraded: Mapping[str, Any] = next((c for c in status.get("conditions", ()) if c["type"] == "Degraded"), {})
    for condition in status.get("conditions", ()):
        kind, word = condition["type"], condition["status"]
        was = before.get(kind, {})
        told = _TOLD.get((kind, word))
        # A condition that stays, for another reason, is news as well where the reason is what a person acts on.
        news = was.get("status") != word or (kind in _BY_REASON and was["reason"] != condition["reason"])
        # Planned work needs no Warning, and Degraded has already reported an alarm for which the cluster stalls.
        if condition["reason"] == REASON_PLANNED or (
            kind == "Stalled" and condition["reason"] == degraded.get("reason")
        ):
            continue
        # What LogBufferReady has said, or says now, needs no second Event when the cluster stalls for it.
        if kind == "Stalled" and buffer.get("status") == "False" and buffer.get("reason") == condition["reason"]:
            continue
        if told is not None and news:
            reason, warning = told
            specific = condition["reason"] if kind in _BY_REASON else reason
            yield Event(specific, condition["message"], warning)
    yield from _errors(status, before)
    yield from _upgrade(status, old, before)
    if BOOTSTRAP_IGNORED in status.get("message", "") and BOOTSTRAP_IGNORED not in old.get("message", ""):
        yield Event("BootstrapIgnored", status["message"], warning=True)
    move: Mapping[str, Any] = status.get("follow") or {}
    word = move.get("phase", "")
    if word in _MOVE and word != (old.get("follow") or {}).get("phase"):
        yield Event(_MOVE[word][0], move["message"], _MOVE[word][1])
    yield from (Event(reason, message, warning=True) for reason, message in new_notices(status, old))
    yield from _members(status, old)
    left: Mapping[str, Any] = status.get("recovery") or {}
    if left and not old.get("recovery"):
        command = f": {left['command']}" if "command" in left else ""
        yield Event("QuorumNeedsPerson", left["message"] + command, warning=True)
    # A status without a leader omits votingMembers, and the stored one keeps its value.
    at_risk = _quorum_warning({**old, **status})
    recovering = old.get("quorum") not in ("Safe", "Critical", status.get("quorum"))
    if at_risk and at_risk != _quorum_warning(old) and not recovering:
        text = next((c["message"] for c in status["conditions"] if c["type"] == "QuorumSafe"), "")
        yield Event(at_risk, text or "No quorum of voters answers", True)


def _quorum_warning(status: Mapping[str, Any]) -> str:
    """The reason of the Warning that a status deserves for its quorum; empty if none.

    A sole voter never has a voter to spare, and its planned restart is expected to pause the cluster.
    """
    quorum, sole = status.get("quorum", ""), status.get("votingMembers") == 1
    if quorum == "Critical" and (sole or only_planned(status)):
        return ""
    if quorum == "Lost" and (status.get("phase") == "Deleting" or (sole and only_planned(status))):
        return ""
    return _QUORUM.get(quorum, "")


def _members(status: Mapping[str, Any], old: Mapping[str, Any]) -> Iterator[Event]:
    """What holds a member up, once for each reason; ``LogBufferReady`` and ``Stalled`` tell theirs themselves."""
    told = {c["reason"] for c in status.get("conditions", ()) if c["type"] in ("LogBufferReady", "Stalled")}
    before = {m["name"]: m.get("reason") for m in old.get("members", ())}
    for member in status.get("members", ()):
        reason, message = member.get("reason"), member.get("message")
        if reason and message and reason not in told and before.get(member["name"]) != reason:
            yield Event(reason, f"{member['name']}: {message}", warning=True)


def _upgrade(
    status: Mapping[str, Any], old: Mapping[str, Any], before: Mapping[str, Mapping[str, Any]]
) -> Iterator[Event]:
    """When the members begin to move to another version, when they are there, and when there is no way back."""
    found = {c["type"]: c for c in status.get("conditions", ())}
    moves, moved = found.get(UPDATED, {}), before.get(UPDATED, {})
    if moves.get("reason") != moved.get("reason"):
        if moves.get("reason") in MOVING:
            yield Event(moves["reason"], progress(moves["reason"], moves["message"]))
        elif moved.get("reason") in MOVING and moves.get("status") == "True":
            yield Event(_MOVED, moves["message"])
    risen = status.get("featureLevel", 0) > old.get("featureLevel", 0)
    if risen and before.get(FINAL, {}).get("status") == "False":  # a new cluster begins there
        yield Event(FINAL, found[FINAL]["message"])


def _errors(status: Mapping[str, Any], before: Mapping[str, Mapping[str, Any]]) -> Iterator[Event]:
    """A step that fails is told once for each cause, however often it is tried."""
    ready: Mapping[str, Any] = next((c for c in status.get("conditions", ()) if c["type"] == "Ready"), {})
    if ready.get("reason") != RECONCILE_ERROR:
        return
    told = before.get("Ready", {})
    members = [member["name"] for member in status.get("members", ())]
    if told.get("reason") != RECONCILE_ERROR or _cause(told["message"], members) != _cause(ready["message"], members):
        yield Event(RECONCILE_ERROR, ready["message"], warning=True)


def _cause(message: str, members: list[str]) -> str:
    """Without names of members: a cause that meets many is told of the first, and that may be another later."""
    if not members:
        return message
    cluster = members[0].rpartition("-")[0]
    return re.sub(rf"\b{re.escape(cluster)}-\d+\b", "", message)


def event_object(event: Event, seen: Observed, moment: datetime) -> Object:
    """The Event as an API object, owned by nothing, about the custom resource."""
    digest = hashlib.sha256(f"{seen.uid}/{event.reason}/{event.message}/{format_time(moment)}".encode()).hexdigest()[
        :16
    ]
    return {
        "apiVersion": "v1",
        "kind": "Event",
        "metadata": {"name": f"{seen.name}.{digest}", "namespace": seen.namespace},
        "involvedObject": {
            "apiVersion": constants.API_VERSION,
            "kind": constants.KIND,
            "name": seen.name,
            "namespace": seen.namespace,
            "uid": seen.uid,
        },
        "reason": event.reason,
        "message": event.message[:1024],
        "type": "Warning" if event.warning else "Normal",
        "count": 1,
        "firstTimestamp": format_time(moment),
        "lastTimestamp": format_time(moment),
        "source": {"component": constants.FIELD_MANAGER},
        "reportingComponent": constants.FIELD_MANAGER,
        "reportingInstance": constants.FIELD_MANAGER,
    }
