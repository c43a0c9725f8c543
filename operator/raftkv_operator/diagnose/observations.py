"""Checks for failed observations. Their subjects are unknown, and their errors are quoted (J20)."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from typing import Final

from raftkv_operator.api import constants
from raftkv_operator.api.remedy import Remedy
from raftkv_operator.diagnose.case import Case
from raftkv_operator.diagnose.finding import Finding
from raftkv_operator.diagnose.members import unreachable_members
from raftkv_operator.diagnose.remedies import member_names
from raftkv_operator.observe.state import Observed

REASON_UNREACHABLE: Final = "MembersUnreachable"
_ALLOW_TRAFFIC: Final = Remedy(
    "AllowTraffic",
    f"Check that network policies and firewalls let the operator reach port {constants.CLIENT_PORT} of the members",
)


def failed_calls(observed: Observed) -> Finding | None:
    """Finds members that should respond according to their kubelets, and quotes the error of the first."""
    numbers = unreachable_members(observed)
    if not numbers:
        return None
    evidence = f"the operator cannot query {member_names(observed, numbers)}: {observed.health.call_errors[numbers[0]]}"
    return Finding(REASON_UNREACHABLE, evidence, _ALLOW_TRAFFIC)


def cut_off(case: Case) -> Finding | None:
    """Finds ready members that the operator cannot query. The remedy waits until a crash of their hosts is excluded.

    A stall needs a remedy meanwhile (J18). It keeps its own, unless that can lose data (J21).
    """
    found = failed_calls(case.observed) if case.observed.is_cut_off else None
    if found is None or case.observed.serves_unobserved:
        return found
    if not case.decision.stalled:
        return replace(found, remedy=None)
    own = case.decision.remedy
    if own is None or own.data_loss:
        return found
    return replace(found, remedy=own)


def failed_observations(case: Case) -> Iterator[Finding]:
    """Finds all observations that have failed in this pass."""
    if found := failed_calls(case.observed):
        yield replace(found, remedy=None)
    yield from (Finding(evidence=error) for error in case.observed.health.read_errors)
