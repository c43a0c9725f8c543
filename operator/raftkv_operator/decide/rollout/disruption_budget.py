"""Rules for the PodDisruptionBudget, which limits how many members a node drain may evict at a time.

Kubernetes compares the pods that a budget selects with the replica counts of those pods' StatefulSets. Each member has
its own StatefulSet, so a member without a pod appears in neither number, and ``maxUnavailable: 1`` would let a drain
evict a second voter. The operator therefore sets the budget to 0 before it stops a voter, and back to 1 when the voter
has a pod again. The budget is also 0 while a voter's claim is being deleted, because evicting the pod would delete the
disk.
"""

from __future__ import annotations

from collections.abc import Iterator
from datetime import timedelta
from typing import Final

from raftkv_operator.decide.actions.objects import AllowEvictions, UpdateStatefulSet
from raftkv_operator.decide.cluster_view import ClusterView
from raftkv_operator.decide.decisions import Action, RuleResult
from raftkv_operator.decide.member_view import MemberView
from raftkv_operator.decide.membership.evidence import disk_being_deleted

POD_RECREATION_TIME: Final = timedelta(seconds=10)
"""Time allowed for an evicted pod to be re-created. A member that has no pod for longer counts as stopped."""


def voter_stopped(view: ClusterView) -> bool:
    """Returns whether a possible voter is stopped, or would lose its disk if its pod terminated (J8)."""
    return any(_may_be_in_quorum(view, m) and (_stopped(view, m) or disk_being_deleted(m)) for m in view.present)


def hold(view: ClusterView) -> Action | None:
    """Blocks evictions while a voter is stopped."""
    return AllowEvictions(0) if view.observed.evictions and voter_stopped(view) else None


def release(view: ClusterView) -> Action | None:
    """Allows one eviction at a time again when no voter is stopped.

    This rule runs before the restart rules, because a restart requires an eviction.
    """
    return AllowEvictions(1) if view.observed.evictions == 0 and not voter_stopped(view) else None


def block_evictions_first(view: ClusterView, result: RuleResult) -> Iterator[RuleResult]:
    """Yields ``result``. If it stops a voter, first yields an action that blocks evictions."""
    if isinstance(result, UpdateStatefulSet) and not result.replicas and view.observed.evictions:
        member = next((m for m in view.present if m.number == result.number), None)
        if member is not None and member.set is not None and member.set.replicas and _may_be_in_quorum(view, member):
            yield AllowEvictions(0)
    yield result


def _may_be_in_quorum(view: ClusterView, member: MemberView) -> bool:
    """Returns whether the cluster is open to clients and its quorum may depend on this member."""
    return view.cluster_identity.phase == "Opened" and view.may_vote(member)


def _stopped(view: ClusterView, member: MemberView) -> bool:
    desired = member.set is not None and member.set.replicas
    return member.pod is None and (not desired or view.observed.unready_for(member.number) > POD_RECREATION_TIME)
