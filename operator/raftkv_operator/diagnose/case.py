"""The input of the checks."""

from __future__ import annotations

from dataclasses import dataclass, field, replace
from functools import cached_property

from raftkv_operator.api.crd_status import ClusterStatus, MemberStatus
from raftkv_operator.api.types import ClusterSpec
from raftkv_operator.diagnose.alarms import active_alarm, with_alarm
from raftkv_operator.diagnose.finding import DEGRADED, Finding
from raftkv_operator.diagnose.members import member_states
from raftkv_operator.diagnose.peer_links import blocked_from_leader
from raftkv_operator.diagnose.quorum_loss import Outage, find_outage
from raftkv_operator.diagnose.remedies import unblock
from raftkv_operator.diagnose.summary import DecisionSummary
from raftkv_operator.diagnose.volumes import prefer_expansion
from raftkv_operator.observe.state import Observed


@dataclass(frozen=True)
class Case:
    """One cluster in one pass, and the facts that several checks need."""

    parsed_spec: ClusterSpec | None
    """The effective spec. None if the spec cannot be parsed."""
    observed: Observed
    decided: DecisionSummary
    """The result of the rules. Checks use ``decision``."""
    old: ClusterStatus
    """The stored status."""
    findings: list[Finding] = field(default_factory=list)
    """The findings of the earlier rows of the table."""

    @cached_property
    def spec(self) -> ClusterSpec:
        """The effective spec. A spec that cannot be parsed counts as one without requests."""
        return self.parsed_spec or ClusterSpec(replicas=1)

    @property
    def is_managed(self) -> bool:
        """Whether the spec applies: it can be parsed, and the cluster is not being deleted."""
        return self.parsed_spec is not None and self.observed.resource.deleting_since is None

    @property
    def is_open(self) -> bool:
        """Whether the spec applies and the cluster has finished its bootstrap."""
        identity = self.observed.cluster_identity
        return self.is_managed and identity is not None and identity.phase == "Opened"

    @property
    def is_recovering(self) -> bool:
        """Whether the user has already chosen to abandon this cluster."""
        identity, request = self.observed.cluster_identity, self.spec.recovery
        if identity is None or request is None:
            return False
        return request.cluster_id == identity.cluster_id and not identity.declined

    @cached_property
    def members(self) -> list[MemberStatus]:
        """Each member's role and readiness, and the cause if it is not ready."""
        return member_states(self.observed, self.old, self.spec.hibernates)

    @cached_property
    def alarm(self) -> Finding | None:
        """The most serious alarm that a member reports."""
        return active_alarm(self.observed)

    @cached_property
    def outage(self) -> Outage | None:
        """The lost quorum. None while the cluster has a leader or may soon elect one."""
        return None if self.spec.hibernates else find_outage(self.parsed_spec, self.observed, self.members, self.old)

    @cached_property
    def peer_failure(self) -> Finding | None:
        """The fault that keeps responding members from electing or following a leader (J23)."""
        if not self.is_managed or self.spec.hibernates or self.is_recovering:
            return None
        if self.outage is None:
            return blocked_from_leader(self.observed)
        return self.outage.finding if self.outage.has_majority else None

    @cached_property
    def decision(self) -> DecisionSummary:
        """The operator's decision, with the alarm or the obstacle in Kubernetes that it is waiting for."""
        observed = self.observed
        found = with_alarm(self.decided, self.alarm, all_respond=len(observed.nodes) == len(self.members))
        if found.remedy is None and found.reconciling and not found.errors and observed.resource.deleting_since is None:
            return replace(found, remedy=prefer_expansion(self.spec, observed, unblock(self.spec, observed, found)))
        return found

    @property
    def incidents(self) -> list[Finding]:
        """The findings that endanger the data or the quorum, the most urgent first."""
        return self.of(DEGRADED)

    def of(self, condition: str) -> list[Finding]:
        """Returns the findings of the earlier rows for one condition."""
        return [finding for finding in self.findings if finding.condition == condition]
