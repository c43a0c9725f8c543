"""Reports damaged data, repairs, divergence and overdue scrubs. The members detect and repair damage themselves."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Final

from raftkv_operator.api.crd_status import ClusterStatus
from raftkv_operator.api.remedy import with_remedy
from raftkv_operator.api.types import ClusterSpec
from raftkv_operator.api.wording import count
from raftkv_operator.observe.admin_types import Integrity
from raftkv_operator.observe.state import Observed
from raftkv_operator.status.condition import Condition
from raftkv_operator.status.dispute import describe_dispute

DATA_INTACT: Final = "DataIntact"
DATA_CONSISTENT: Final = "DataConsistent"
DATA_SCRUBBED: Final = "DataScrubbed"
TYPES: Final = (DATA_INTACT, DATA_CONSISTENT, DATA_SCRUBBED)
_BY_SEVERITY: Final = ("RepairFailed", "DataDamaged", "RepeatedDamage")


def conditions(spec: ClusterSpec, observed: Observed) -> Iterator[Condition]:
    """Yields the conditions that are False."""
    reports = {f"{observed.name}-{number}": report for number, report in sorted(observed.health.integrity.items())}
    if found := list(_damage(reports)):
        reason = min((reason for reason, _ in found), key=_BY_SEVERITY.index)
        yield Condition(DATA_INTACT, "False", reason, ". ".join(text for _, text in found))
    if observed.is_disputed:
        yield Condition(DATA_CONSISTENT, "False", "MembersDiverged", with_remedy(*describe_dispute(spec, observed)))
    if overdue := ", ".join(name for name, report in reports.items() if report.scrub_overdue):
        text = f"the scrub of {overdue} is overdue, so damage may go unnoticed. Check the member's log and disk speed"
        yield Condition(DATA_SCRUBBED, "False", "ScrubOverdue", text)


def _damage(reports: Mapping[str, Integrity]) -> Iterator[tuple[str, str]]:
    """Yields the reason and text of each problem. Members with the same repair error share one text."""
    blocked: dict[str, list[str]] = {}
    for name, report in reports.items():
        if report.repair_error:
            blocked.setdefault(report.repair_error, []).append(name)
        elif report.damage:
            yield "DataDamaged", f"{name} is repairing damaged data: {report.damage}"
        elif report.missing_files or report.cannot_restart:
            yield "DataDamaged", f"{name} has damaged or missing files: {report.missing_files or report.cannot_restart}"
        elif report.repeated_damage:
            plan = "It is replaced once the other members are healthy and hold a verified copy"
            yield "RepeatedDamage", f"{name} had damaged data repeatedly. {plan}"
    for error, names in blocked.items():
        findings = "; ".join(dict.fromkeys(reports[name].damage for name in names))
        yield "RepairFailed", f"{', '.join(names)} cannot repair damaged data ({findings}): {error}"


def repairs(status: ClusterStatus, old: ClusterStatus) -> Iterator[str]:
    """Yields an Event message for each member that has finished a repair since ``old``."""
    before = {member["name"]: member.get("repairs", 0) for member in old.get("members", ())}
    for member in status.get("members", ()):
        name, total = member["name"], member.get("repairs", 0)
        if total > before.get(name, total):
            yield f"{name} has repaired damaged data ({count(total, 'repair')} on this disk)"
