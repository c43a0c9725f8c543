"""The action that writes the cluster identity, by compare-and-swap on the observed resourceVersion (M2)."""

from __future__ import annotations

from dataclasses import dataclass
from typing import ClassVar, Literal

from raftkv_operator.api.types import ClusterIdentity, ReplacementReason
from raftkv_operator.decide.decisions import Action

Step = Literal[
    "IssueIdentity",
    "AdoptIdentity",
    "RecallMember",
    "ReserveNumbers",
    "SkipNumbers",
    "ReplaceMember",
    "BindMember",
    "ChangeFirstMember",
    "NoteOrigin",
    "NoteRevision",
    "OpenCluster",
    "RecoverCluster",
    "DeclineRecovery",
    "ForgetDeclined",
    "NoteTried",
    "Rewind",
    "StayAsIs",
    "CondemnMember",
    "PardonMember",
    "ReleaseNumber",
    "ForgetMember",
    "Hibernate",
    "Wake",
    "DropDefaultRequests",
]


@dataclass(frozen=True, slots=True)
class WriteIdentity(Action):
    """Replaces the cluster identity (``status.identity``), if the custom resource has not changed since it was read."""

    founding: ClassVar[bool] = True
    step: Step
    cluster_identity: ClusterIdentity
    message: str
    member: str = ""
    replaced: ReplacementReason = ""
    """The reason for the replacement, if this step starts to replace a member. Otherwise empty."""

    @property
    def kind(self) -> str:
        """The name of the step, which is reported instead of the class name."""
        return self.step

    @property
    def subject(self) -> str:
        """The name of the member that the step concerns, or an empty string."""
        return self.member

    def describe(self) -> str:
        """Returns the description for logs, Events and the status."""
        return self.message
