"""Selects the members to remove on scale-in or replacement (J5, J9)."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Collection, Mapping, Sequence
from typing import NamedTuple

from raftkv_operator.api.types import ClusterSpec
from raftkv_operator.decide.member_view import MemberView, is_caught_up, votes
from raftkv_operator.observe.admin_types import Configuration


def surplus(
    spec: ClusterSpec,
    conf: Configuration,
    counted: Sequence[MemberView],
    due_for_replacement: Collection[int],
    needs_new_disk: Collection[int],
    zones: Mapping[str, str],
) -> tuple[MemberView, ...]:
    """Returns the members in ``counted`` that exceed ``spec.replicas``. ``zones`` has the zone of each host.

    Members are selected in this order:

    1. Members whose disk is lost or about to be deleted (``due_for_replacement``).
    2. Members that never joined.
    3. Members that are already listed as leaving and are no longer active voters.
    4. Members that are not in contact with the leader.
    5. Members in the fullest zone and on the fullest host, if that leaves a better spread than the next three rules.
    6. Non-voting members.
    7. Members that need another disk (``needs_new_disk``).
    8. The newest members, and the leader last. A leader in a crowded place has a neighbor that can leave instead.

    Without a scale-in, a surplus means that a member has recovered while it was being replaced. Its replacement is then
    selected, whether or not the recovered member is in contact with the leader yet.
    """
    excess = len(counted) - spec.replicas
    if excess <= 0:
        return ()
    listed_as_leaving = frozenset(conf.settings.leaving)
    scaling_in = spec.replicas < conf.settings.replicas

    def importance(m: MemberView) -> tuple[bool, ...]:
        already_leaving = m.entry.member_id in listed_as_leaving and not (votes(m) and m.active)
        return (
            m.number not in due_for_replacement,
            m.state is not None,
            not already_leaving,
            m.entry.member_id == conf.leader_id,
            m.active or not scaling_in,
        )

    def fitness(m: MemberView) -> tuple[bool, ...]:
        return *importance(m), votes(m) or is_caught_up(m), m.number not in needs_new_disk

    by_role = sorted(
        (m for m in counted if m.entry.bound),
        key=lambda m: (importance(m), votes(m), m.number not in needs_new_disk, -m.number),
    )
    places = {m.number: _place(conf, zones, m) for m in by_role}
    if scaling_in:
        by_spread = _crowded_first(by_role, places, fitness)
    else:
        # The settings hold the earlier choice, which must outlast a change of leader.
        by_spread = sorted(
            by_role,
            key=lambda m: (
                m.number not in due_for_replacement,
                m.state is not None,
                m.entry.member_id not in listed_as_leaving,
            ),
        )
    best = min(by_role, by_spread, key=lambda order: _crowding([places[m.number] for m in order[excess:]]))
    return tuple(best[:excess])


class _Place(NamedTuple):
    zone: str
    host: str


def _place(conf: Configuration, zones: Mapping[str, str], member: MemberView) -> _Place:
    """Returns where a member runs. An unknown host or zone counts as one of its own."""
    host = (member.pod.host if member.pod is not None else "") or member.name
    return _Place(zones.get(host) or conf.settings.zone(member.entry.member_id) or host, host)


def _occupancy(places: Sequence[_Place]) -> tuple[Counter[str], Counter[str]]:
    return Counter(place.zone for place in places), Counter(place.host for place in places)


def _crowding(places: Sequence[_Place]) -> list[list[int]]:
    """Returns the members per zone and per host, fullest first. A smaller value is a better spread."""
    return [sorted(counts.values(), reverse=True) for counts in _occupancy(places)]


def _crowded_first(
    members: Sequence[MemberView], places: Mapping[int, _Place], fitness: Callable[[MemberView], tuple[bool, ...]]
) -> list[MemberView]:
    """Orders members by repeatedly taking, among the least fit, the first from the fullest zone and host."""
    remaining, ordered = list(members), []
    while remaining:
        zones, hosts = _occupancy([places[m.number] for m in remaining])
        ranks = [(fitness(m), -zones[places[m.number].zone], -hosts[places[m.number].host]) for m in remaining]
        ordered.append(remaining.pop(ranks.index(min(ranks))))
    return ordered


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
