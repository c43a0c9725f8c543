"""The result of the diagnose stage, from which the status is rendered."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import datetime

from raftkv_operator.api.crd_status import MemberStatus, RecoveryStatus, SecretStatus
from raftkv_operator.diagnose.finding import DEGRADED, READY, STALLED, UNOBSERVED, Finding
from raftkv_operator.diagnose.summary import DecisionSummary


@dataclass(frozen=True, slots=True)
class Diagnosis:
    """The findings of one pass, and the conclusions from them."""

    findings: tuple[Finding, ...]
    """All findings, in the order of the table of checks."""
    step: Finding
    """The finding whose remedy the status offers (J18)."""
    summary: DecisionSummary
    """The state to report: reconciled, reconciling or stalled."""
    quorum: str
    blocked_since: datetime | None
    missing_members: str
    """A sentence about the members that are down, if ``step`` and ``summary`` would hide them (J22)."""
    alarm: Finding | None
    members: list[MemberStatus]
    recovery: RecoveryStatus | None
    secrets: list[SecretStatus] | None

    def of(self, condition: str) -> list[Finding]:
        """Returns the findings that a condition reports."""
        return [finding for finding in self.findings if finding.condition == condition]

    @property
    def notices(self) -> list[Finding]:
        """The findings that make a condition of their own False, and leave the cluster Ready."""
        return [
            finding for finding in self.findings if finding.condition not in (READY, DEGRADED, STALLED, UNOBSERVED, "")
        ]
