"""Tracks failed passes and actions: how long each backs off, and which errors are reported.

After a transient failure, such as an election or a starting API server, the next pass retries the same action, with
exponential backoff, and nothing is reported. An action that is rejected or keeps failing is deferred: the loop runs
other actions and retries this one with exponential backoff.

Only backoff state is kept here, so an operator restart loses nothing important. The new process hits the same error and
sees in the status that it was already reported.
"""

from __future__ import annotations

import logging
from collections.abc import Mapping
from dataclasses import dataclass, replace
from datetime import datetime, timedelta
from typing import Final

from raftkv_operator.api.backoff import backoff_seconds
from raftkv_operator.decide.decisions import Action
from raftkv_operator.observe.interfaces import KubeError, MemberError

log = logging.getLogger(__name__)

FIRST_SECONDS: Final = 0.5
LIMIT_SECONDS: Final = 60.0
"""A failing action's backoff starts at ``FIRST_SECONDS`` and doubles up to this maximum."""
DENIED_LIMIT_SECONDS: Final = 5.0
"""Maximum backoff for an action that only lacks permission for now. It is short because permission may come at any
time."""
MAX_TRANSIENT_FAILURES: Final = 3
"""Consecutive failures allowed before the error is reported and other actions run first."""
MAX_CONFLICTS: Final = 10
"""The same limit for write conflicts. More conflicts suggest a constant writer, or an error code with another
meaning."""
ERROR_LIMIT_CHARACTERS: Final = 800
"""Maximum length of an error in the status. An Event allows 1,024 characters, including the surrounding text."""
MAX_REPORTED_ERRORS: Final = 3
"""Maximum number of distinct errors in one status message."""


def is_conflict(error: Exception) -> bool:
    """Returns whether an error means that the action was based on stale state.

    The operator then observes the cluster again, and does not report the error.
    """
    if isinstance(error, MemberError):
        return error.code == "ABORTED"
    return isinstance(error, KubeError) and error.code in (404, 409)


def is_rejected(error: Exception) -> bool:
    """Returns whether the API server rejected a request with a client error that an early retry will not fix."""
    return isinstance(error, KubeError) and 400 <= error.code < 500 and error.code not in (404, 408, 409, 429)


def _text(error: Exception) -> str:
    return (str(error) if isinstance(error, KubeError | MemberError) else repr(error))[:ERROR_LIMIT_CHARACTERS]


@dataclass(frozen=True, slots=True)
class Failure:
    """Failure and backoff state of one action."""

    action: Action
    error: str
    failed_at: datetime
    pause_seconds: float
    attempts: int = 1
    deferred: bool = True
    """Whether the action is deferred: other actions run first during its backoff, and the failure is reported."""
    denied: bool = False
    """Whether the action only lacks permission for now, from the leader or a disruption budget. This is not an
    error."""

    @property
    def message(self) -> str:
        """The action and its error, as one sentence without a final period."""
        return f"{self.action.describe()}: {self.error}"

    def is_waiting(self, now: datetime) -> bool:
        """Returns whether the backoff is still in effect. It ends if the clock is set back past the failure."""
        return self.failed_at <= now < self.failed_at + timedelta(seconds=self.pause_seconds)


class Backoff:
    """The failures of one cluster, backup or schedule. ``name`` identifies the object in the log."""

    def __init__(self, name: str, first_pass_seconds: float, limit_pass_seconds: float) -> None:
        self._name = name
        self._pass_bounds = first_pass_seconds, limit_pass_seconds
        self.failed_passes = 0
        self.pass_error = ""
        """The error of the last pass. Empty if that pass succeeded."""
        self._failures: dict[str, Failure] = {}
        """The failing actions, oldest first."""
        self._generation = 0

    def pass_failed(self, error: Exception) -> float:
        """Records and logs the error that ended a pass. Returns the seconds until the next pass."""
        self.failed_passes += 1
        self.pass_error = _text(error)
        self._log(self.pass_error, error, warn=self.failed_passes > MAX_TRANSIENT_FAILURES)
        return backoff_seconds(self.failed_passes, *self._pass_bounds)

    def pass_succeeded(self) -> None:
        """Resets the backoff between passes."""
        self.failed_passes, self.pass_error = 0, ""

    def reset_on_new_generation(self, generation: int) -> None:
        """Resets all backoffs if the spec's generation has changed, because the actions may now succeed."""
        if generation != self._generation:
            self._generation = generation
            self._failures = {
                task: replace(failure, pause_seconds=0.0, attempts=0) for task, failure in self._failures.items()
            }

    def failed(self, action: Action, error: Exception, now: datetime) -> Failure:
        """Records a failure, and returns the resulting backoff state, including whether the action is deferred."""
        before = self._before(action, denied=False)
        attempts = before.attempts + 1 if before is not None else 1
        known = before is not None and before.deferred
        permanent = is_rejected(error) or not isinstance(error, KubeError | MemberError)
        deferred = known or permanent or attempts > (MAX_CONFLICTS if is_conflict(error) else MAX_TRANSIENT_FAILURES)
        pause = backoff_seconds(attempts, FIRST_SECONDS, LIMIT_SECONDS)
        failure = self._failures[action.task] = Failure(action, _text(error), now, pause, attempts, deferred)
        if deferred or not is_conflict(error):
            self._log(failure.message, error, warn=deferred and not known)
        return failure

    def denied(self, action: Action, reason: str, now: datetime) -> None:
        """Records that an action is not permitted at the moment."""
        before = self._before(action, denied=True)
        attempts = before.attempts + 1 if before is not None else 1
        pause = backoff_seconds(attempts, FIRST_SECONDS, DENIED_LIMIT_SECONDS)
        self._failures[action.task] = Failure(action, reason, now, pause, attempts, denied=True)

    def done(self, action: Action) -> None:
        """Clears the failure record of an action that has succeeded."""
        self._failures.pop(action.task, None)

    def drop_obsolete(self, now: datetime) -> None:
        """Drops obsolete failure records after a pass that found no action to run.

        An action that was eligible for a retry but was not chosen is no longer needed. Nothing is dropped while a
        deferred action has ``founding`` set, because it blocks all later actions, so those were not evaluated.
        """
        waiting = {
            task: failure for task, failure in self._failures.items() if failure.deferred and failure.is_waiting(now)
        }
        if not any(failure.action.founding for failure in waiting.values()):
            self._failures = waiting

    def deferred(self, now: datetime) -> Mapping[str, str]:
        """Returns a status message for each deferred action that is still backing off, keyed by ``Action.task``."""
        return {
            task: f"waiting for permission, {failure.message}" if failure.denied else failure.action.describe()
            for task, failure in self._failures.items()
            if failure.deferred and failure.is_waiting(now)
        }

    def repeats(self, action: Action) -> bool:
        """Returns whether the action has a failure record."""
        return action.task in self._failures

    def errors(self) -> tuple[str, ...]:
        """Returns the errors to report. An error that affects several members is reported only for the first."""
        found: dict[str, str] = {}
        for failure in self._failures.values():
            if failure.deferred and not failure.denied:
                subject = failure.action.subject
                found.setdefault(failure.error.replace(subject, "") if subject else failure.error, failure.message)
        return tuple(found.values())[:MAX_REPORTED_ERRORS]

    def _before(self, action: Action, *, denied: bool) -> Failure | None:
        before = self._failures.get(action.task)
        return before if before is not None and before.denied == denied else None

    def _log(self, message: str, error: Exception, *, warn: bool) -> None:
        if isinstance(error, KubeError | MemberError):
            log.log(logging.WARNING if warn else logging.INFO, "%s: %s", self._name, message)
        else:  # a bug in the operator
            log.error("%s: %s", self._name, message, exc_info=error)
