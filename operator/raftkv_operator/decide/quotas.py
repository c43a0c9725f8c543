"""Reconciles the cluster's quotas per key prefix with ``spec.quotas``."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass

from raftkv_operator.api.quotas import Quota, quota_changes
from raftkv_operator.decide.cluster_view import ClusterView
from raftkv_operator.decide.decisions import Action


@dataclass(frozen=True, slots=True)
class _QuotaAction(Action):
    address: str
    quota: Quota

    @property
    def task(self) -> str:
        """The failure-tracking key. It names the prefix, so that one rejected quota does not delay the others."""
        return f"{self.kind} {self.quota.name}"


@dataclass(frozen=True, slots=True)
class SetQuota(_QuotaAction):
    """Creates or replaces the quota of a prefix."""

    def describe(self) -> str:
        """Returns the description for logs, Events and the status."""
        return f"setting the quota of prefix {self.quota.name!r}"


@dataclass(frozen=True, slots=True)
class DeleteQuota(_QuotaAction):
    """Deletes a quota that was removed from the spec."""

    def describe(self) -> str:
        """Returns the description for logs, Events and the status."""
        return f"deleting the quota of prefix {self.quota.name!r}"


def sync(view: ClusterView) -> Iterator[Action]:
    """Yields the pending changes to quotas. Deletions come last, so that a replaced quota leaves no gap."""
    desired, conf, leader = view.spec.quotas, view.configuration, view.leader
    if conf is None or leader is None or not conf.settings.opened:
        return
    to_set, to_delete = quota_changes(desired, conf.quotas)
    yield from (SetQuota(leader.address, quota) for quota in to_set)
    yield from (DeleteQuota(leader.address, quota) for quota in to_delete)
