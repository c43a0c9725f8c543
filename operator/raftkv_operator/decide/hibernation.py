"""Rules for hibernating and waking a cluster (M17).

``replicas: 0`` stops every member and removes none. Waking starts all members first and only then scales the cluster.

The cluster identity keeps the ``hibernated`` flag until all members have been observed running again. Without it, a
waking cluster would look as if it had lost members, and scaling would start among the members that came up first.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from typing import Final

from raftkv_operator.decide import maintenance
from raftkv_operator.decide.actions.identity import WriteLatch
from raftkv_operator.decide.actions.objects import UpdateStatefulSet
from raftkv_operator.decide.bootstrap import replica_cluster
from raftkv_operator.decide.cluster_view import Picture
from raftkv_operator.decide.decisions import Action, Stall, Wait
from raftkv_operator.decide.member_view import MemberView
from raftkv_operator.decide.membership import replacement
from raftkv_operator.decide.membership.stop_safety import objection
from raftkv_operator.decide.recovery import quorum_loss
from raftkv_operator.decide.rollout import restarts
from raftkv_operator.decide.security import network_policy, tls_modes
from raftkv_operator.decide.storage import claims, resize
from raftkv_operator.decide.workloads import misplaced, workloads


def mark(picture: Picture) -> Action | None:
    """Sets the ``hibernated`` flag in the cluster identity before the first member is stopped."""
    if picture.cluster_identity.hibernated:
        return None
    return WriteLatch(
        "Hibernate", replace(picture.cluster_identity, hibernated=True), "hibernating: every member is stopped"
    )


def stop(picture: Picture) -> Iterator[Action | Wait | Stall]:
    """Stops every member and removes nothing. The leader, if there is one, is stopped last.

    Each member shuts down cleanly, so that all of its data is on its disk. A member whose disk would be deleted with
    its pod keeps running, and the cluster stalls to report it (J8).
    """
    leader = picture.leader
    for member in sorted(picture.members, key=lambda m: (leader is not None and m.number == leader.number, m.number)):
        workload = member.set
        if workload is None or not workload.replicas or workload.deleting:
            continue
        why = objection(picture, member, pause=True)
        if why:
            text = f"{member.name} is not put to sleep: {why}; set spec.replicas again, and it is replaced first"
            yield Stall("DiskVanishing", text)
            continue
        yield UpdateStatefulSet(
            member.number,
            member.name,
            workload.resource_version,
            0,
            workload.host,
            workload.halted,
            "putting to sleep",
            pinned=bool(workload.pinned_to),
        )
    for number in sorted(picture.seen.pods):
        name = picture.names.member(number)
        yield Wait("Hibernate", f"waiting for {name} to stop", name)


def awake(picture: Picture) -> Action | Wait | None:
    """Clears the ``hibernated`` flag once every member is awake. Until then, no member is added, removed or demoted."""
    abandoned = picture.doomed if picture.configuration is not None else ()
    for member in picture.sound:
        if member.number not in abandoned and not _is_awake(picture, member):
            return Wait("Wake", f"waking all members, waiting for {member.name}", member.name)
    return WriteLatch("Wake", replace(picture.cluster_identity, hibernated=False), "all members are awake")


def _is_awake(picture: Picture, member: MemberView) -> bool:
    """Returns whether a member runs with its identity and is in contact with the leader.

    A member that never had an identity, or that is halted, counts as awake.
    """
    if not member.entry.bound or member.empty or (member.set is not None and member.set.halted):
        return True
    return member.carries_identity and picture.configuration is not None and (member.state is None or member.active)


ASLEEP: Final = (
    maintenance.shared_objects,
    network_policy.sync,
    claims.protect,
    tls_modes.certificates,
    quorum_loss.note,
    quorum_loss.stamp,
    mark,
    replica_cluster.hibernated,
    stop,
)
WAKING: Final = (
    maintenance.shared_objects,
    network_policy.sync,
    maintenance.token,
    tls_modes.certificates,
    quorum_loss.tried,
    quorum_loss.note,
    quorum_loss.stamp,
    replacement.pardon,
    workloads,
    misplaced,
    resize.grow,
    restarts.revive,
    replacement.condemn,
    replacement.missing,
    maintenance.failing,
    awake,
)
