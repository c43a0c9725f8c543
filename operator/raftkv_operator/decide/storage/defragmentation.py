"""The rule that defragments the members' databases one at a time, as ``spec.defragmentation`` requests.

A member keeps serving while it defragments, and survives a restart at any step. A running defragmentation therefore
delays no other action, and the cluster stays ``Ready``. The members report their own progress and last outcome, so the
operator keeps no state.
"""

from __future__ import annotations

from collections.abc import Iterator
from datetime import datetime, timedelta
from typing import Final

from raftkv_operator.api.defragmentation import DefragmentationPolicy
from raftkv_operator.decide.actions.admin import Defragment
from raftkv_operator.decide.cluster_view import ClusterView
from raftkv_operator.decide.member_view import is_caught_up
from raftkv_operator.observe.admin_types import DefragmentationState, Role

MIN_INTERVAL: Final = timedelta(minutes=1)
"""The lower bound of ``minInterval``. Without it, a member that cannot shrink would be copied continuously."""
MAX_RETRY_INTERVAL: Final = timedelta(hours=1)
"""A failed defragmentation is retried after this time, or after ``minInterval`` if that is shorter."""


def defragment(view: ClusterView) -> Iterator[Defragment]:
    """Yields a defragmentation for each member that is due, the leader last.

    Yields nothing unless every member is caught up and reports that it is not defragmenting. The rule is evaluated only
    while the cluster matches its spec.
    """
    policy, conf = view.spec.defragmentation, view.configuration
    if policy is None or conf is None:
        return
    for member in view.present:
        node = member.node
        if node is None or not is_caught_up(member) or (node.defragmentation and node.defragmentation.active):
            return
    for member in sorted(view.present, key=lambda m: (m.entry.member_id == conf.leader_id, m.number)):
        state = member.node.defragmentation if member.node is not None else None
        is_learner = member.node is not None and member.node.role is Role.LEARNER  # It would reject the call.
        if state is not None and not is_learner and _is_due(policy, state, view.observed.now):
            yield Defragment(member.number, member.name, member.address)


def _is_due(policy: DefragmentationPolicy, state: DefragmentationState, now: datetime) -> bool:
    interval = max(policy.min_interval, MIN_INTERVAL)
    if state.error:
        interval = min(interval, MAX_RETRY_INTERVAL)
    return (
        state.reclaimable_bytes >= policy.min_reclaimable_bytes
        and 100 * state.reclaimable_bytes >= policy.min_reclaimable_percent * state.file_bytes
        and (state.finished_at is None or now - state.finished_at >= interval)
    )
