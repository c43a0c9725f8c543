"""Labels a cluster's claims and credential Secrets according to ``spec.deletionProtection``."""

from __future__ import annotations

from dataclasses import dataclass

from raftkv_operator.api.deletion_protection import ENABLED
from raftkv_operator.api.types import ClusterSpec
from raftkv_operator.decide.cluster_view import ClusterView
from raftkv_operator.decide.decisions import Action
from raftkv_operator.observe.deletion_protection import Protectable
from raftkv_operator.observe.state import Observed


@dataclass(frozen=True, slots=True)
class SetDeletionProtection(Action):
    """Adds or removes the label that protects an object from deletion."""

    target: Protectable
    enabled: bool

    @property
    def task(self) -> str:
        """The failure-tracking key. It names the object, so that one rejected write does not delay the others."""
        return f"{self.kind} {self.target.name}"

    def describe(self) -> str:
        """Returns the description for logs, Events and the status."""
        verb = "enabling" if self.enabled else "disabling"
        return f"{verb} the deletion protection of {self.target.resource.kind} {self.target.name}"


def label_changes(spec: ClusterSpec, observed: Observed) -> list[Action]:
    """Returns the pending changes. Claims lose the label last, because it is the reason to examine the Secrets."""
    objects = observed.objects.protection.objects
    if spec.deletion_protection:
        return [SetDeletionProtection(item, enabled=True) for item in objects if not item.label]
    labelled = [item for item in objects if item.label == ENABLED]
    return [SetDeletionProtection(labelled[-1], enabled=False)] if labelled else []


def sync(view: ClusterView) -> list[Action]:
    """The rule that applies ``label_changes``."""
    return label_changes(view.spec, view.observed)
