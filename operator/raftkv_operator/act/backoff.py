"""Tracks failed passes and actions: how long each backs off, and which errors are reported.

After a transient failure, such as an election or a starting API server, the next pass retries the same action, with
exponential backoff, and nothing is reported. An action that is rejected or keeps failing is deferred: the loop runs
other actions and retries this one with exponential backoff.

An action can also succeed without effect, for example if an admission webhook undoes it. The same action is then due
again. After ``MAX_REPEATS`` successes it is deferred like a failed action. The error is reported only later, because
some effects take time.

Only backoff state is kept here, so an operator restart loses nothing important. The new process hits the same error and
sees in the status that it was already reported.
"""

from __future__ import annotations

import logging
import math
from collections import deque
from collections.abc import Mapping
from dataclasses import dataclass, fields, is_dataclass, replace
from datetime import datetime, timedelta
from typing import Final

from raftkv_operator import metrics
from raftkv_operator.api.backoff import backoff_seconds
from raftkv_operator.decide.actions.objects import GrowDisk
from raftkv_operator.decide.decisions import Action
from raftkv_operator.observe.interfaces import KubeError, MemberError
from raftkv_operator.resources.writes import Write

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
MAX_REPEATS: Final = 3
"""Successes of the same action, without an idle pass in between, after which it counts as ineffective."""
MAX_QUIET_RETRIES: Final = 7
"""Retries of an ineffective action before it is reported. Their pauses add up to about a minute."""
MAX_RECENT_ACTIONS: Final = 64
_PRECONDITIONS: Final = ("resource_version", "resourceVersion", "version", "decided_at", "uid")
"""Fields that may differ between two attempts at the same change."""


class IneffectiveError(Exception):
    """An action has succeeded repeatedly, and is still due."""


_EXPECTED: Final = (KubeError, MemberError, IneffectiveError)


def _intent(value: object) -> object:
    """Returns the content of an action without its preconditions, for comparison."""
    if is_dataclass(value):
        value = {field.name: getattr(value, field.name) for field in fields(value) if field.compare}
    if isinstance(value, dict):
        return {key: _intent(item) for key, item in value.items() if key not in _PRECONDITIONS}
    return value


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
    return (str(error) if isinstance(error, _EXPECTED) else repr(error))[:ERROR_LIMIT_CHARACTERS]


@dataclass(frozen=True, slots=True)
class Failure:
    """Failure and backoff state of one action."""

    action: Action | Write
    error: str
    failed_at: datetime
    pause_seconds: float
    attempts: int = 1
    deferred: bool = True
    """Whether the action is deferred: other actions run first during its backoff, and the failure is reported."""
    denied: bool = False
    """Whether the action only lacks permission for now, from the leader, a disruption budget or a storage class.
    This is not an error."""
    rejected: bool = False
    """Whether the API server has rejected the request itself, for example because of an admission policy."""
    ineffective: bool = False
    reported: bool = False
    """Whether the error appears in the status."""
    retried: bool = False
    """Whether an ineffective action has succeeded again. The next decisions show whether that had an effect."""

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
        self._recent: deque[tuple[str, object]] = deque(maxlen=MAX_RECENT_ACTIONS)
        """The task and intent of each action that has succeeded since the last idle pass."""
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
            self._recent.clear()
            self._failures = {
                task: replace(failure, pause_seconds=0.0, attempts=0, retried=False)
                for task, failure in self._failures.items()
            }

    def failed(self, action: Action | Write, error: Exception, now: datetime) -> Failure:
        """Records a failure, and returns the resulting backoff state, including whether the action is deferred."""
        before = self._before(action, denied=False)
        attempts = before.attempts + 1 if before is not None else 1
        known = before is not None and before.deferred
        permanent = is_rejected(error) or not isinstance(error, KubeError | MemberError)
        deferred = known or permanent or attempts > (MAX_CONFLICTS if is_conflict(error) else MAX_TRANSIENT_FAILURES)
        pause = backoff_seconds(attempts, FIRST_SECONDS, LIMIT_SECONDS)
        ineffective, was_reported = isinstance(error, IneffectiveError), before is not None and before.reported
        reported = was_reported or (attempts > MAX_QUIET_RETRIES if ineffective else deferred)
        failure = Failure(
            action,
            _text(error),
            now,
            pause,
            attempts,
            deferred,
            rejected=is_rejected(error),
            ineffective=ineffective,
            reported=reported,
        )
        self._failures[action.task] = failure
        if deferred or not is_conflict(error):
            self._log(failure.message, error, warn=reported and not was_reported)
        return failure

    def denied(self, action: Action | Write, reason: str, now: datetime) -> None:
        """Records that an action is not permitted at the moment."""
        before = self._before(action, denied=True)
        attempts = before.attempts + 1 if before is not None else 1
        # A storage class may forbid an expansion for months.
        limit_seconds = LIMIT_SECONDS if isinstance(action, GrowDisk) else DENIED_LIMIT_SECONDS
        pause = backoff_seconds(attempts, FIRST_SECONDS, limit_seconds)
        self._failures[action.task] = Failure(action, reason, now, pause, attempts, denied=True)

    def check_effect(self, action: Action | Write) -> None:
        """Raises ``IneffectiveError`` if a due action should back off, because its last attempts changed nothing."""
        known = self._ineffective(action)
        if known.retried if known is not None else self._recent.count((action.task, _intent(action))) >= MAX_REPEATS:
            raise IneffectiveError(
                "the request succeeds but has no effect. Check whether an admission webhook or another controller "
                "undoes the change"
            )

    def done(self, action: Action | Write) -> None:
        """Records a success. It clears the action's failure, unless earlier successes had no effect."""
        if isinstance(action, GrowDisk) and action.was_refused:
            # The other claims probably have the same class. An outdated refusal would keep a replacement going (J24).
            self._failures = {
                task: failure
                for task, failure in self._failures.items()
                if not (failure.denied and isinstance(failure.action, GrowDisk))
            }
        if (known := self._ineffective(action)) is not None:
            self._failures[action.task] = replace(known, retried=True)
        else:
            self._failures.pop(action.task, None)
            self._recent.append((action.task, _intent(action)))

    def drop_obsolete(self, now: datetime) -> None:
        """Drops obsolete failure records after a pass that found no action to run.

        An action that was eligible for a retry but was not chosen is no longer needed. Nothing is dropped while a
        deferred action has ``founding`` set, because it blocks all later actions, so those were not evaluated.
        """
        self._recent.clear()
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

    def rejected(self) -> frozenset[str]:
        """Returns the ``Action.task`` of each action whose last attempt the API server rejected."""
        return frozenset(task for task, failure in self._failures.items() if failure.rejected)

    def seconds_until_retry(self, now: datetime) -> float:
        """Returns the time until the first backoff ends. It is infinite if no action has failed."""
        left = (item.pause_seconds - (now - item.failed_at).total_seconds() for item in self._failures.values())
        return min(left, default=math.inf)

    def repeats(self, action: Action | Write) -> bool:
        """Returns whether the action has a failure record."""
        return action.task in self._failures

    def errors_by_task(self) -> Mapping[str, str]:
        """Returns the message of each reported failure, keyed by ``Action.task``."""
        return {task: failure.message for task, failure in self._failures.items() if failure.reported}

    def reports_ineffective(self) -> bool:
        """Returns whether a reported error is that of an action without effect."""
        return any(failure.reported and failure.ineffective for failure in self._failures.values())

    def errors(self) -> tuple[str, ...]:
        """Returns the errors to report. An error that affects several members is reported only for the first."""
        found: dict[str, str] = {}
        for failure in self._failures.values():
            if failure.reported:
                subject = failure.action.subject
                found.setdefault(failure.error.replace(subject, "") if subject else failure.error, failure.message)
        return tuple(found.values())[:MAX_REPORTED_ERRORS]

    def _ineffective(self, action: Action | Write) -> Failure | None:
        found = self._failures.get(action.task)
        return found if found is not None and found.ineffective and _intent(found.action) == _intent(action) else None

    def _before(self, action: Action | Write, *, denied: bool) -> Failure | None:
        before = self._failures.get(action.task)
        return before if before is not None and before.denied == denied else None

    def _log(self, message: str, error: Exception, *, warn: bool) -> None:
        if isinstance(error, _EXPECTED):
            log.log(logging.WARNING if warn else logging.INFO, "%s: %s", self._name, message)
        else:  # a bug in the operator
            metrics.INTERNAL_ERRORS.labels("reconcile").inc()
            log.error("%s: %s", self._name, message, exc_info=error)
