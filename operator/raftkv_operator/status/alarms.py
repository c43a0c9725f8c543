"""Alarms under which a cluster refuses writes although its members are running."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from raftkv_operator.api import constants
from raftkv_operator.observe.views import Observed

REASON_NO_SPACE: Final = "NoSpace"
REASON_CORRUPT: Final = "CorruptAlarm"

_ALARMS: Final = {
    "CORRUPT": (
        REASON_CORRUPT,
        "Members hold different data. Replace the member that differs (kubectl raftkv replace)",
    ),
    "NOSPACE": (
        REASON_NO_SPACE,
        "The database has reached its quota. Delete keys and run etcdctl compact, or raise "
        "spec.options.quotaBackendBytes",
    ),
}
"""Condition reason and remedy of each alarm, the more serious first."""
_FENCE_IDS: Final = (constants.FENCE_ID - 1, constants.FENCE_ID)
"""Member ids under which ``raftkv`` and the operator stop writes on purpose, for a cutover or a restore."""


@dataclass(frozen=True, slots=True)
class Alarm:
    """An active alarm, as the status reports it."""

    reason: str
    message: str


def active_alarm(seen: Observed) -> Alarm | None:
    """The most serious alarm that a member reports; None if the cluster accepts writes."""
    latch = seen.latch
    if latch is None or seen.deleting_since is not None:
        return None
    members = {entry.member_id: f"{seen.name}-{entry.number}" for entry in latch.members}
    names = members | {0: "the cluster"}
    raised = {one for node in seen.nodes.values() if node.cluster_id == latch.cluster_id for one in node.alarms}
    for alarm, (reason, remedy) in _ALARMS.items():
        ids = {member_id for name, member_id in raised if name == alarm and member_id not in _FENCE_IDS}
        if ids:
            about = ", ".join(sorted(names.get(one, f"unknown member {one:x}") for one in ids))
            # Only the alarm of a member ends by itself, when its cause is gone or the member is replaced.
            disarm = "" if ids <= members.keys() else ". Then run etcdctl alarm disarm"
            return Alarm(reason, f"Writes are refused: alarm {alarm} is active for {about}. {remedy}{disarm}")
    return None
