"""Updates existing objects after a change of ``spec.commonMetadata``."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass

from raftkv_operator.api.common_metadata import ObjectReference
from raftkv_operator.decide.cluster_view import ClusterView
from raftkv_operator.decide.decisions import Action


@dataclass(frozen=True, slots=True)
class ApplyCommonMetadata(Action):
    """Updates the labels and annotations of one object."""

    target: ObjectReference

    @property
    def task(self) -> str:
        """The key under which failures are tracked. Each object backs off separately."""
        return f"{self.kind} {self.target.kind} {self.target.name}"

    def describe(self) -> str:
        """Returns the description for logs, Events and the status."""
        return f"applying spec.commonMetadata to {self.target.kind} {self.target.name}"


def sync(view: ClusterView) -> Iterator[Action]:
    """Updates each outdated object. The rule runs early, because a policy may deny other writes until then."""
    return map(ApplyCommonMetadata, view.observed.objects.outdated_metadata)
