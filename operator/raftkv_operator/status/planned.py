"""Determines which members are unready only because of work that the spec requested.

Creating, scaling, restarting, waking and deleting a cluster all make members unready for a while. The conditions report
that, but it deserves no Warning Event unless a member fails or takes too long.
"""

from __future__ import annotations

from datetime import timedelta
from typing import Final

from raftkv_operator.api.conditions import find_condition
from raftkv_operator.api.crd_status import ClusterStatus, MemberStatus
from raftkv_operator.observe.state import Observed

REASON_PLANNED: Final = "PlannedChange"
"""Reason of ``Degraded`` while every unready member is unready by plan."""
PLANNED_PHASES: Final = ("Bootstrapping", "Scaling", "Updating", "Waking", "Deleting")
GRACE: Final = timedelta(minutes=5)
"""Maximum time for which a small member may be unready by plan. A new one may have to pull an image and a snapshot."""


def is_planned(observed: Observed, phase: str, member: MemberStatus) -> bool:
    """Returns whether planned work explains why a member is unready. ``member`` is its ``status.members`` entry."""
    number, role, conf = member["number"], member.get("role", ""), observed.configuration
    if phase == "Deleting":
        return True
    grace = GRACE + observed.load_allowance(number)
    if member.get("reason") or observed.unready_for(number) >= grace:
        return False
    if role == "Removed" or (conf is not None and int(member.get("id", "0"), 16) in conf.settings.leaving):
        return True
    pod = observed.pods.get(number)
    replaced = pod is None or pod.deleting
    new = pod is not None and not pod.restarts and pod.created is not None and observed.now - pod.created < grace
    joining = role == "Learner" or (not role and conf is not None)
    return (replaced or new) and (joining or phase in PLANNED_PHASES)


def only_planned(status: ClusterStatus) -> bool:
    """Returns whether a status shows planned work, and no member that is unready for another reason."""
    degraded = find_condition(status, "Degraded")
    return status.get("phase") in PLANNED_PHASES and (
        degraded.get("status") != "True" or degraded.get("reason") == REASON_PLANNED
    )
