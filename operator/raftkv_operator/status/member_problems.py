"""Explains why a member is not ready, with a machine-readable reason and the message of the reporting component."""

from __future__ import annotations

import re
from dataclasses import dataclass
from datetime import timedelta
from typing import Final

from raftkv_operator.api import constants
from raftkv_operator.observe.containers import OOM_KILLED
from raftkv_operator.observe.state import Observed

STARTUP_FAILURES: Final[dict[int, tuple[str, str]]] = {
    constants.EXIT_ABSENT: ("LogBufferAbsent", "its log buffer or disk is missing"),
    constants.EXIT_PROVEN_LOST: ("LogBufferLost", "its log buffer has lost acknowledged entries"),
    constants.EXIT_CORRUPT: ("LogBufferCorrupt", "its log buffer or disk is corrupt"),
    constants.EXIT_MISMATCH: ("LogBufferMismatch", "its log buffer does not belong to its disk"),
    constants.EXIT_DURABILITY: (
        "DurabilityTooWeak",
        "its storage provides less durability than logBuffer.minimumDurability",
    ),
}
"""Exit codes with which a member refuses to start, each with the condition's reason and a default message."""

EXIT_REASONS: Final[dict[int, tuple[str, str]]] = {
    **STARTUP_FAILURES,
    constants.EXIT_NEWER: (constants.REASON_NEWER, "its data was written by a newer release"),
}
"""All exit codes that have their own reason."""

REPORT_AFTER: Final = timedelta(seconds=10)
"""Time for which a member must be unready before its pod is reported as blocked.

A starting pod is often blocked briefly, until its volume exists or the scheduler retries.
"""

_REASON: Final = re.compile(r"[A-Z][A-Za-z]{2,40}(?=: |$)")


@dataclass(frozen=True, slots=True)
class MemberProblem:
    """The reason why a member is not ready. Both fields are empty if the cause is unknown."""

    reason: str = ""
    message: str = ""


def member_problem(observed: Observed, number: int) -> MemberProblem:
    """Returns the reason why the member with this number is not ready."""
    workload, pod = observed.sets.get(number), observed.pods.get(number)
    if workload is not None and workload.halted:
        reason, _, text = workload.halted.partition(": ")
        return MemberProblem(reason, text)
    blocked_reason = observed.blocked_reason(number)
    if blocked_reason and observed.unready_for(number) >= REPORT_AFTER:
        match = _REASON.match(blocked_reason)
        fallback_reason = "Unschedulable" if pod is not None and not pod.host else "NotStarted"
        where = f" on host {pod.host}" if pod is not None and "hostPath type check" in blocked_reason else ""
        return MemberProblem(match[0] if match else fallback_reason, blocked_reason + where)
    if pod is not None and pod.oom_killed:
        return MemberProblem(OOM_KILLED, pod.exit_message)
    if pod is not None and pod.exit_code and observed.last_exit(pod) is None:
        message = (
            f"version {pod.version} is too old to start on this cluster's data, which requires at least version "
            f"{observed.oldest_version}"
        )
        return MemberProblem(
            constants.REASON_TOO_OLD, f"{message} (exit message: {pod.exit_message})" if pod.exit_message else message
        )
    if pod is not None and pod.exit_code:
        reason, text = EXIT_REASONS.get(
            pod.exit_code, (f"Exit{pod.exit_code}", f"its process exited with code {pod.exit_code}")
        )
        return MemberProblem(reason, pod.exit_message or text)
    return MemberProblem()
