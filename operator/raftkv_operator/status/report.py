"""The result of describing a cluster: its new status, and the values behind the texts in that status."""

from __future__ import annotations

from dataclasses import dataclass

from raftkv_operator.api.crd_status import ClusterStatus
from raftkv_operator.status.condition import Condition


@dataclass(frozen=True, slots=True)
class Report:
    """A new status. Events are derived from these values. Only the stored status is recognized by its text."""

    status: ClusterStatus
    notices: tuple[Condition, ...] = ()
    progress: str = ""
    """The progress of a version change. Empty if there is none."""
    restore_ignored: bool = False
    """Whether the message reports that ``spec.bootstrap.restore`` has no effect."""
    errors: tuple[str, ...] = ()
    """The errors of the failing steps. If empty, the whole message of a ``ReconcileError`` counts as the error."""
