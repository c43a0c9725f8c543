"""Stalls a cluster that an error has blocked for ``STALL_AFTER``, whatever the error's text (J22).

``status.blockedSince`` holds the timer, so it survives a restart of the operator. An edit of the spec restarts it,
because the edit may be the fix, and Helm and Flux fail a release as soon as it is stalled.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from datetime import datetime, timedelta
from typing import Final

from raftkv_operator.api.conditions import find_condition
from raftkv_operator.api.crd_status import ClusterStatus
from raftkv_operator.api.remedy import Remedy
from raftkv_operator.api.wording import sentence
from raftkv_operator.decide.cluster_view import ClusterView
from raftkv_operator.decide.membership.evidence import replacement_cause
from raftkv_operator.diagnose.case import Case
from raftkv_operator.diagnose.finding import Finding
from raftkv_operator.diagnose.observations import failed_calls
from raftkv_operator.diagnose.remedies import RESTART_TIME
from raftkv_operator.observe.state import Observed
from raftkv_operator.observe.timestamps import parse_time

REASON_BLOCKED: Final = "Blocked"
STALL_AFTER: Final = timedelta(minutes=10)
_FIX_ERROR: Final = Remedy("FixError", "Fix that error. The operator keeps retrying")


def blocking_error(case: Case) -> Finding | None:
    """Finds the first error that keeps the cluster from matching its spec."""
    decision = case.decision
    if case.spec.paused or decision.stalled or (decision.rest and not decision.errors):
        return None
    error = next(_errors(case), None)
    if error is None:
        return None
    evidence = error.evidence
    if not (decision.is_action or decision.errors or case.observed.is_cut_off):
        # A wait can explain the consequence of the error, and its remedy may refer to that explanation.
        quotes_error = evidence.partition(": ")[2] in decision.text
        evidence = decision.text if quotes_error else f"{decision.text}; {evidence}"
    return _timed(Finding(evidence=evidence, remedy=error.remedy), case.observed, case.old)


def failed_pass(error: str, observed: Observed, old: ClusterStatus) -> Finding:
    """Returns the finding for an error that has prevented the whole observation."""
    return _timed(Finding(evidence=sentence(error)), observed, old)


def timer_start(observed: Observed, old: ClusterStatus) -> datetime | None:
    """Returns the stored ``blockedSince``, or None if the spec has changed since."""
    same_spec = find_condition(old, "Ready").get("observedGeneration") == observed.resource.generation
    return parse_time(old.get("blockedSince")) if same_spec else None


def blocked_since(case: Case, found: Sequence[Finding]) -> datetime | None:
    """Returns the new ``blockedSince``. The timer keeps running while the outcome of a retry is open."""
    since = timer_start(case.observed, case.old)
    if found:
        return since or case.observed.now
    restarting = any(pod.has_exited and pod.running and not pod.ready for pod in case.observed.pods.values())
    return since if case.decision.is_action or restarting else None


def _timed(error: Finding, observed: Observed, old: ClusterStatus) -> Finding:
    if observed.now - (timer_start(observed, old) or observed.now) < STALL_AFTER:
        return Finding(REASON_BLOCKED, error.evidence)
    return Finding(REASON_BLOCKED, error.evidence, error.remedy or _FIX_ERROR, stalls=True)


def _errors(case: Case) -> Iterator[Finding]:
    observed, decision = case.observed, case.decision
    yield from (Finding(evidence=error) for error in decision.errors)
    if decision.is_error:
        yield Finding(evidence=decision.text)
    if not case.is_managed or case.spec.hibernates:
        return
    awaited = _awaited_members(case)
    down = [m for m in case.members if m["number"] in awaited and not m["ready"]]
    yield from (Finding(evidence=f"{m['name']}: {m['message']}") for m in down if "message" in m)
    if not awaited.isdisjoint(observed.health.call_errors) and (calls := failed_calls(observed)):
        yield calls
    if any(member["number"] not in observed.nodes for member in down):
        yield from (Finding(evidence=error) for error in observed.health.read_errors)  # they may hide the cause


def _awaited_members(case: Case) -> set[int]:
    """Returns the numbers of the members that must run, without those that are loading or are going to be replaced."""
    observed = case.observed
    if observed.cluster_identity is None:
        return set()
    view = ClusterView(case.spec, observed, observed.cluster_identity)
    found = set()
    for member in view.staying:
        cause, pod = replacement_cause(observed, member), member.pod
        if cause is not None and not cause.open and view.configuration is not None:
            continue
        # A loading member still shows the exit of its previous container. In a crash loop, it soon exits again.
        if pod is None or not pod.loading or (pod.started is not None and observed.now - pod.started < RESTART_TIME):
            found.add(member.number)
    return found
