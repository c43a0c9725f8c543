"""Checks that propose the one next step (J18). Their order is in ``checks``.

The evidence of such a finding is empty if the operator's decision already describes the cause.
"""

from __future__ import annotations

from dataclasses import replace
from typing import Final

from raftkv_operator.api.remedy import Remedy, patch_spec
from raftkv_operator.diagnose.case import Case
from raftkv_operator.diagnose.dispute import describe_dispute
from raftkv_operator.diagnose.finding import Finding
from raftkv_operator.diagnose.remedies import member_names
from raftkv_operator.diagnose.silent_waits import silent_wait

_NEED_OPERATOR: Final = ("AddNode", "ChooseData", "GrowVolumes", "Recover", "ReplaceMembers", "UndoEdit")
"""Remedies that have no effect while the cluster is paused."""
_WAITS_FOR_VOTERS: Final = ("NoLeader", "Restart", "Replace", "Move", "Wake")


def prerequisite(case: Case) -> Finding | None:
    """Proposes to remove a request or a conflict under which the operator would carry out no other remedy."""
    remedy = case.decision.remedy
    return Finding(remedy=remedy) if remedy is not None and remedy.prerequisite else None


def lossless_repair(case: Case) -> Finding | None:
    """Proposes the first remedy for an incident that loses no data."""
    return _repair(case, loses_data=False)


def lossy_repair(case: Case) -> Finding | None:
    """Proposes the first remedy for an incident that can lose data, unless a lost quorum can still return."""
    return None if case.outage is not None and case.outage.can_resume else _repair(case, loses_data=True)


def _repair(case: Case, *, loses_data: bool) -> Finding | None:
    for incident in () if case.is_recovering else case.incidents:
        if incident.remedy is not None and bool(incident.remedy.data_loss) == loses_data:
            # If the incident has only passed on the decision's remedy, the decision remains the reported state.
            return replace(incident, stalls=incident.remedy is not case.decision.remedy)
    return None


def resume_quorum(case: Case) -> Finding | None:
    """Proposes the step that brings back a lost quorum with all its data."""
    outage = case.outage
    if outage is None or not outage.can_resume or case.is_recovering:
        return None
    return _offer(case, case.decision.remedy or outage.finding.remedy)


def last_resort(case: Case) -> Finding | None:
    """Proposes to abandon a cluster whose quorum cannot return."""
    outage = case.outage
    if outage is None or outage.can_resume or case.is_recovering:
        return None
    return outage.finding if outage.finding.remedy is not None else None


def decided_remedy(case: Case) -> Finding | None:
    """Proposes the remedy of the operator's own wait or stall."""
    return _offer(case, case.decision.remedy)


def choose_data(case: Case) -> Finding | None:
    """Proposes the step that ends a dispute (J19)."""
    if case.parsed_spec is None or not case.observed.is_disputed or case.observed.configuration is None:
        return None
    evidence, remedy = describe_dispute(case.spec, case.observed)
    return Finding(evidence=evidence, remedy=remedy) if remedy is not None else None


def connect_peers(case: Case) -> Finding | None:
    """Proposes to repair the network between members, if no lost quorum is reported."""
    return case.peer_failure


def overridden_change(case: Case) -> Finding | None:
    """Finds an action without effect, unless there is another cause, which may concern the data."""
    if case.spec.paused or _open_cause(case) or not (case.decision.ineffective and case.decision.reconciling):
        return None
    remedy = Remedy("AllowChange", "Exempt the object from that policy, or set the enforced value in the spec")
    return Finding("ChangeOverridden", "a change by the operator does not persist", remedy, stalls=True)


def clear_alarm(case: Case) -> Finding | None:
    """Proposes the remedy for an alarm while the operator is busy with something else."""
    must_resume = case.spec.paused and _open_cause(case)
    return None if case.alarm is None or must_resume else _offer(case, case.alarm.remedy)


def stopped_voters(case: Case) -> Finding | None:
    """Names the voters for which a cluster without a leader waits, if no other cause is known (J23)."""
    observed = case.observed
    awaits_leader = case.is_open and observed.configuration is None and case.decision.kind in _WAITS_FOR_VOTERS
    voters = [member for member in case.members if member.get("role") == "Voter"]
    has_known_cause = _open_cause(case) or any("message" in voter for voter in voters)
    stopped = [voter["number"] for voter in voters if not observed.runs_on_live_host(voter["number"])]
    if not awaits_leader or has_known_cause or not stopped:
        return None
    for number in stopped:
        if found := silent_wait(observed, number):
            return replace(found, remedy=None)  # The pod may still start. A stall offers the remedy.
    return Finding(evidence=f"voters that are not running: {member_names(observed, stopped)}")


def no_step(case: Case) -> Finding:
    """Reports the outage or incident, if any, that the operator or the members are resolving."""
    return Finding(evidence=_open_cause(case))


def while_paused(case: Case, step: Finding) -> Finding:
    """Returns a step as it applies to a paused cluster, which does not stall and may have to be resumed first."""
    if (
        case.observed.is_cut_off
        or not step.evidence
        or (step.remedy is not None and step.remedy.action not in _NEED_OPERATOR)
    ):
        return replace(step, stalls=False)
    command = patch_spec(case.observed.namespace, case.observed.name, {"paused": False})
    return replace(step, remedy=Remedy("Resume", "Resume the operator", command), stalls=False)


def _offer(case: Case, remedy: Remedy | None) -> Finding | None:
    return Finding(evidence=_open_cause(case), remedy=remedy) if remedy is not None else None


def _open_cause(case: Case) -> str:
    """Returns the evidence of the outage or of the first incident. A requested recovery makes both irrelevant."""
    found = [case.outage.finding] if case.outage is not None else case.incidents
    return found[0].evidence if found and not case.is_recovering else ""
