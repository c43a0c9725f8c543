"""Selects one decision from the results of the rules."""

from __future__ import annotations

from collections.abc import Iterable

from raftkv_operator.decide.decisions import Action, Answer, Decision, Rest, Stall, Wait
from raftkv_operator.observe.state import Observed


def first(seen: Observed, found: Iterable[Answer]) -> Decision:
    """Returns the first action that is not backing off, else the first stall, else the first wait, else ``Rest``.

    An action that is backing off after a failure (``seen.set_aside``) is still pending and counts as a wait. The
    cluster is therefore not reported as reconciled, and its deletion does not complete. If later steps depend on that
    action (``founding``), the search ends there.
    """
    stall: Stall | None = None
    wait: Wait | None = None
    for answer in found:
        if isinstance(answer, Stall):
            stall = stall or answer
        elif isinstance(answer, Wait):
            wait = wait or answer
        elif answer.task not in seen.set_aside:
            return answer
        elif answer.founding:
            return _later(answer, seen)
        else:
            wait = wait or _later(answer, seen)
    return stall or wait or Rest()


def _later(action: Action, seen: Observed) -> Wait:
    return Wait(action.kind, seen.set_aside[action.task], action.subject)
