"""Selects one decision from the results of the rules."""

from __future__ import annotations

from collections.abc import Iterable

from raftkv_operator.decide.decisions import Action, Decision, Rest, RuleResult, Stall, Wait
from raftkv_operator.observe.state import Observed


def select_decision(observed: Observed, found: Iterable[RuleResult]) -> Decision:
    """Returns the first action that is not backing off, else the first stall, else the first wait, else ``Rest``.

    A wait that has a remedy precedes other waits, because they may last until a person applies it.

    An action that is backing off after a failure (``observed.actions.deferred``) is still pending and counts as a wait.
    The cluster is therefore not reported as reconciled, and its deletion does not complete. If later steps depend on
    that action (``founding``), the search ends there.
    """
    stall: Stall | None = None
    wait: Wait | None = None
    for result in found:
        if isinstance(result, Stall):
            stall = stall or result
        elif isinstance(result, Wait):
            wait = result if wait is None or (result.remedy and not wait.remedy) else wait
        elif result.task not in observed.actions.deferred:
            return result
        elif result.founding:
            return _backoff_wait(result, observed)
        else:
            wait = wait or _backoff_wait(result, observed)
    return stall or wait or Rest()


def _backoff_wait(action: Action, observed: Observed) -> Wait:
    return Wait(action.kind, observed.actions.deferred[action.task], action.subject)
