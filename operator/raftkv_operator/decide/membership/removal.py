"""Selects the members to remove on scale-in or replacement (J5, J9)."""

from __future__ import annotations

from collections.abc import Collection, Sequence

from raftkv_operator.api.types import ClusterSpec
from raftkv_operator.decide.member_view import MemberView, votes
from raftkv_operator.observe.admin_types import Configuration


def surplus(
    spec: ClusterSpec,
    conf: Configuration,
    counted: Sequence[MemberView],
    due_for_replacement: Collection[int],
    needs_new_disk: Collection[int] = (),
) -> tuple[MemberView, ...]:
    """Returns the members in ``counted`` that exceed ``spec.replicas``.

    Members are selected in this order:

    1. Members whose disk is lost or about to be deleted (``due_for_replacement``).
    2. Members that never joined.
    3. Members that are already listed as leaving and are no longer active voters.
    4. Members that are not in contact with the leader.
    5. Non-voting members.
    6. Members that need another disk (``needs_new_disk``).
    7. The newest members, and the leader last.

    Without a scale-in, a surplus means that a member has recovered while it was being replaced. Its replacement is then
    selected, whether or not the recovered member is in contact with the leader yet.
    """
    listed_as_leaving = frozenset(conf.settings.leaving)
    scaling_in = spec.replicas < conf.settings.replicas

    def key(m: MemberView) -> tuple[bool, bool, bool, bool, bool, bool, bool, int]:
        already_leaving = m.entry.member_id in listed_as_leaving and not (votes(m) and m.active)
        return (
            m.number not in due_for_replacement,
            m.state is not None,
            not already_leaving,
            m.entry.member_id == conf.leader_id,
            m.active or not scaling_in,
            votes(m),
            m.number not in needs_new_disk,
            -m.number,
        )

    bound = sorted((m for m in counted if m.entry.bound), key=key)
    return tuple(bound[: max(0, len(counted) - spec.replicas)])


def replaceable(
    spec: ClusterSpec, conf: Configuration, counted: Sequence[MemberView], being_replaced: Sequence[MemberView]
) -> tuple[MemberView, ...]:
    """Returns those of the members being replaced (``being_replaced``) that can be removed now.

    A voter is removed when the other members can fill the desired number of voters. The replacement is then a single
    swap, and the number of voters never drops. A non-voting member that is still serving is removed when its
    replacement is serving. Any other member is removed immediately.
    """
    listed_as_leaving = frozenset(conf.settings.leaving)
    eligible = sum(1 for m in counted if votes(m) or (m.active and m.state is not None and m.state.caught_up))

    def can_remove(m: MemberView) -> bool:
        if m.entry.member_id in listed_as_leaving:
            return True
        if votes(m):
            return eligible >= spec.desired_voters
        return not m.active or sum(1 for other in counted if other.active) >= spec.replicas

    return tuple(m for m in being_replaced if m.entry.bound and can_remove(m))
