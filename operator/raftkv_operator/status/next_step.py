"""Combines the operator's decision, the incidents and a lost quorum into one cause and one remedy (J18)."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import Final

from raftkv_operator.api.remedy import Remedy, patch_spec
from raftkv_operator.api.types import ClusterSpec
from raftkv_operator.observe.state import Observed
from raftkv_operator.status.dispute import describe_dispute
from raftkv_operator.status.incidents import Incident
from raftkv_operator.status.quorum_loss import Outage
from raftkv_operator.status.remedies import add_node, admit_pods, delete_stuck_pod, stall_remedy
from raftkv_operator.status.summary import DecisionSummary

_PREREQUISITES: Final = ("CancelHibernation", "CancelRecovery", "RemoveConflict")
"""Remedies that remove a request or a conflict under which the operator would not carry out any other remedy."""
_NEED_OPERATOR: Final = ("AddNode", "ChooseData", "GrowVolumes", "Recover", "ReplaceMembers", "UndoEdit")


@dataclass(frozen=True, slots=True)
class NextStep:
    """The remedy that the status offers."""

    remedy: Remedy | None
    cause: str = ""
    """The cause to report. Empty if the operator's decision already describes it."""
    stall_reason: str = ""
    """If set, the cluster stalls with this reason, and ``cause`` replaces the description of the decision."""

    @property
    def action(self) -> str:
        """The remedy's action. Empty if there is no remedy."""
        return self.remedy.action if self.remedy is not None else ""


_OVERRIDDEN: Final = NextStep(
    Remedy("AllowChange", "Exempt the object from that policy, or set the enforced value in the spec"),
    "a change by the operator does not persist",
    "ChangeOverridden",
)
"""The stall for an action without effect. Every other cause takes precedence, because it may concern the data."""


def next_step(
    spec: ClusterSpec | None,
    observed: Observed,
    summary: DecisionSummary,
    incidents: Sequence[Incident],
    outage: Outage | None,
) -> NextStep:
    """Returns the safest step that makes progress."""
    if (
        summary.remedy is None
        and summary.reconciling
        and not summary.errors
        and observed.resource.deleting_since is None
    ):
        summary = replace(summary, remedy=_unblock(observed, summary))
    step = _choose(summary, incidents, outage, recovering=_is_recovering(spec, observed))
    if step.remedy is None and summary.stalled:
        step = replace(step, remedy=stall_remedy(spec, observed, summary.kind))
    if spec is not None and step.remedy is None and observed.is_disputed and observed.configuration is not None:
        cause, remedy = describe_dispute(spec, observed)
        step = NextStep(remedy, cause) if remedy is not None else step
    if spec is not None and spec.paused:
        return _while_paused(observed, step)
    return _OVERRIDDEN if summary.ineffective and summary.reconciling and step == NextStep(None) else step


def _while_paused(observed: Observed, step: NextStep) -> NextStep:
    if not step.cause:
        return step
    if step.remedy is not None and step.remedy.action not in _NEED_OPERATOR:
        return NextStep(step.remedy, step.cause)
    resume = Remedy("Resume", "Resume the operator", patch_spec(observed.namespace, observed.name, {"paused": False}))
    return NextStep(resume, step.cause)


def _unblock(observed: Observed, summary: DecisionSummary) -> Remedy | None:
    """Returns the remedy for an obstacle in Kubernetes, which can prolong any kind of wait."""
    identity = observed.cluster_identity
    # A new member is of no use without a leader, unless it is the first member of a recovered cluster.
    restores = identity is not None and identity.abandoned and not observed.current_members
    needs_members = (observed.configuration is not None or restores) and summary.kind != "Preparing"
    node = add_node(observed, quote_scheduler=False) if needs_members else None
    return admit_pods(observed) or node or delete_stuck_pod(observed)


def _choose(
    summary: DecisionSummary, incidents: Sequence[Incident], outage: Outage | None, *, recovering: bool
) -> NextStep:
    own = summary.remedy
    steps = [NextStep(item.remedy, item.cause, item.reason) for item in incidents if item.remedy is not None]
    if steps and steps[0].action == "RetainVolumes":
        return steps[0]
    if recovering or NextStep(own).action in _PREREQUISITES:
        return NextStep(own)
    if safe := [step for step in steps if step.remedy is not None and not step.remedy.data_loss]:
        # The decision may know exactly what keeps a member down.
        return NextStep(own, safe[0].cause) if safe[0].action == "StartMembers" and own is not None else safe[0]
    if outage is not None and outage.can_resume:
        return NextStep(own or outage.remedy, outage.cause)
    if steps:
        return steps[0]
    if outage is not None:
        return NextStep(outage.remedy or own, outage.cause, outage.stall_reason)
    return NextStep(own, incidents[0].cause if incidents else "")


def _is_recovering(spec: ClusterSpec | None, observed: Observed) -> bool:
    """Returns whether the user has already chosen to abandon this cluster."""
    identity, request = observed.cluster_identity, spec.recovery if spec is not None else None
    return (
        identity is not None
        and request is not None
        and request.cluster_id == identity.cluster_id
        and not identity.declined
    )
