"""Creates, corrects and deletes the cluster's NetworkPolicy."""

from __future__ import annotations

from dataclasses import dataclass

from raftkv_operator.decide.cluster_view import ClusterView
from raftkv_operator.decide.decisions import Action


@dataclass(frozen=True, slots=True)
class SyncNetworkPolicy(Action):
    """Brings the NetworkPolicy in line with ``spec.networkPolicy``."""

    enabled: bool

    def describe(self) -> str:
        """Returns the description for logs, Events and the status."""
        return "applying the NetworkPolicy" if self.enabled else "deleting the NetworkPolicy"


def sync(view: ClusterView) -> Action | None:
    """Reconciles the NetworkPolicy.

    This rule runs before members are created, so that a new cluster is never exposed while the policy can be applied.
    """
    return SyncNetworkPolicy(view.spec.network_policy is not None) if view.observed.objects.policy_differs else None
