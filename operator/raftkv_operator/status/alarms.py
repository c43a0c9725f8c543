"""Alarms under which a cluster refuses writes although its members are running."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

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
    # Member 0 stands for the whole cluster. Any other id that is no member's is a fence: writes were stopped on
    # purpose, for a cutover or a restore.
    names = {entry.member_id: f"{seen.name}-{entry.number}" for entry in latch.members} | {0: "the cluster"}
    raised = {one for node in seen.nodes.values() if node.cluster_id == latch.cluster_id for one in node.alarms}
    for alarm, (reason, remedy) in _ALARMS.items():
        about = sorted(names[member_id] for name, member_id in raised if name == alarm and member_id in names)
        if about:
            return Alarm(reason, f"Writes are refused: alarm {alarm} is active for {', '.join(about)}. {remedy}")
    return None
