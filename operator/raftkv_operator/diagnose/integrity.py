"""Checks for damaged data, divergence and overdue scrubs. The members detect and repair damage themselves."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Final

from raftkv_operator.api.remedy import with_remedy
from raftkv_operator.diagnose.case import Case
from raftkv_operator.diagnose.dispute import describe_dispute
from raftkv_operator.diagnose.finding import Finding
from raftkv_operator.diagnose.remedies import member_names
from raftkv_operator.observe.admin_types import Integrity
from raftkv_operator.observe.state import Observed

DATA_INTACT: Final = "DataIntact"
DATA_CONSISTENT: Final = "DataConsistent"
DATA_SCRUBBED: Final = "DataScrubbed"
TYPES: Final = (DATA_INTACT, DATA_CONSISTENT, DATA_SCRUBBED)
_BY_SEVERITY: Final = ("RepairFailed", "DataDamaged", "RepeatedDamage")


def damage(case: Case) -> Finding | None:
    """Finds damaged data. The reason is that of the most serious report."""
    found = list(_damage(_reports(case.observed)))
    if not found:
        return None
    return Finding(min((reason for reason, _ in found), key=_BY_SEVERITY.index), ". ".join(text for _, text in found))


def divergence(case: Case) -> Finding | None:
    """Finds an open dispute. ``next_step.choose_data`` determines when its remedy is the next step."""
    if not case.observed.is_disputed:
        return None
    return Finding("MembersDiverged", with_remedy(*describe_dispute(case.spec, case.observed)))


def overdue_scrubs(case: Case) -> Finding | None:
    """Finds members that have not verified their data in time."""
    overdue = ", ".join(name for name, report in _reports(case.observed).items() if report.scrub_overdue)
    text = f"the scrub of {overdue} is overdue, so damage may go unnoticed. Check the member's log and disk speed"
    return Finding("ScrubOverdue", text) if overdue else None


def unaligned_log_buffers(case: Case) -> Finding | None:
    """Finds log buffers in which a power loss can damage acknowledged writes (D18)."""
    risks = {number: node.log_buffer_risk for number, node in case.observed.nodes.items() if node.log_buffer_risk}
    if not risks:
        return None
    names = member_names(case.observed, risks)
    text = f"a power loss can damage acknowledged writes in the log buffer of {names}: {risks[min(risks)]}"
    return Finding("BlocksTooLarge", text)


def _reports(observed: Observed) -> dict[str, Integrity]:
    return {f"{observed.name}-{number}": report for number, report in sorted(observed.health.integrity.items())}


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
