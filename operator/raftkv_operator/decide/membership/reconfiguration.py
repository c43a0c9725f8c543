"""Rules that add and remove members (M7 to M10).

The operator adds learners and removes non-voting members. Only the leader changes roles.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from datetime import timedelta
from typing import Final

from raftkv_operator.api.types import MemberIdentity, hex_id
from raftkv_operator.decide.actions.admin import AddMember, Join, MoveLeader, RemoveMember, Retire, SetSettings
from raftkv_operator.decide.actions.identity import WriteLatch
from raftkv_operator.decide.actions.objects import DeleteClaim, DeleteStatefulSet
from raftkv_operator.decide.cluster_view import Picture
from raftkv_operator.decide.decisions import Action, Wait
from raftkv_operator.decide.member_view import MemberView, may_lead, votes
from raftkv_operator.observe.admin_types import Configuration, NodePhase, Retirement, Role
from raftkv_operator.observe.state import Observed

RETIRE_PATIENCE: Final = timedelta(seconds=60)
"""Maximum time to wait for a removed member to wipe itself.

The member is then stopped without wiping, and its log buffer file remains on its host.
"""


def settings(picture: Picture) -> Action | Wait | None:
    """Updates the replicated settings to the desired values. The leader then changes the roles itself (M7)."""
    conf, wish = picture.configuration, picture.settings
    if conf is None or wish is None or conf.settings == wish:
        return None
    if conf.changing:
        return Wait("Configuration", "waiting for a change of the configuration to be committed")
    return SetSettings(_leader_address(picture), conf.index, wish) if _leader_address(picture) else None


def leader_stays(picture: Picture) -> Action | Wait | None:
    """Transfers leadership away from a leaving member before that member loses its vote."""
    leader = picture.leader
    if leader is None or leader.number not in {m.number for m in picture.leaving}:
        return None
    heirs = [m for m in picture.staying if may_lead(m)]
    if not heirs:
        return Wait("MoveLeader", f"waiting for a voter that can take over from {leader.name}", leader.name)
    heir = max(heirs, key=lambda m: (m.state.match_index if m.state else 0, -m.number))
    return MoveLeader(heir.number, heir.name, leader.address, heir.entry.member_id)


def leader_wished(picture: Picture) -> Action | Wait | None:
    """Transfers leadership to the voter named in ``spec.consensus.moveLeader``, only during the term named there.

    A request that outlasted its term would repeatedly return leadership to a member that fails as leader. It would also
    conflict with restarts and with the leader preference.
    """
    wish, conf, leader = picture.spec.move_leader, picture.configuration, picture.leader
    if wish is None or conf is None or leader is None or wish.term != conf.term or wish.member_id == conf.leader_id:
        return None
    heir = next((m for m in picture.staying if m.entry.member_id == wish.member_id and votes(m)), None)
    if heir is None or heir.number in picture.outgrown:
        return None
    if conf.changing or not may_lead(heir) or heir.pod is None or heir.pod.deleting:
        return Wait("MoveLeader", f"waiting for {heir.name} to be well enough to lead", heir.name)
    return MoveLeader(heir.number, heir.name, leader.address, heir.entry.member_id)


def add(picture: Picture) -> Iterator[Action | Wait]:
    """Adds bound members to the Raft configuration as learners (M1, M3, M7).

    A member is added once it is running on its empty disk and its claim records its identity.
    """
    conf = picture.configuration
    if conf is None:
        return
    for member in picture.staying:
        if member.state is not None or not member.empty or not member.stamped:
            continue
        address = _leader_address(picture)
        if conf.changing:
            yield Wait("Configuration", "waiting for a change of the configuration to be committed")
        elif address:
            yield AddMember(member.number, member.name, address, conf.index, picture.identity(member))


def join(picture: Picture) -> Iterator[Action]:
    """Sends its identity to each member that is in the Raft configuration but is still waiting on an empty disk."""
    if picture.configuration is None:
        return
    for member in picture.present:
        if member.state is None or not member.empty or not member.stamped or not member.address:
            continue
        peers = tuple(picture.identity(m) for m in picture.present if m.state is not None and m.number != member.number)
        yield Join(member.number, member.name, member.address, picture.identity(member), peers)


def remove(picture: Picture) -> Iterator[Action | Wait]:
    """Removes leaving members once they are no longer voters.

    A member ID that was never added is recorded as removed as well, so that it can never be used (M10).
    """
    conf = picture.configuration
    if conf is None:
        return
    for member in picture.leaving:
        state = member.state
        if state is not None and (state.role is Role.VOTER or state.member_id not in conf.settings.leaving):
            continue
        address = _leader_address(picture)
        if conf.changing:
            yield Wait("Configuration", "waiting for a change of the configuration to be committed")
        elif address:
            yield RemoveMember(member.number, member.name, address, conf.index, member.entry.member_id)


def clean_up(picture: Picture) -> Iterator[Action | Wait]:
    """Deletes the resources of members whose removal is committed, and of no other members (M10).

    First the member wipes itself, if the retention policy is ``Delete``. Then its StatefulSet, its claim and its entry
    in the cluster identity are deleted, in that order. Under either policy, the claim of a corrupt member is kept for
    inspection. A claim that does not carry the removed member's identity is also kept.
    """
    return (_clean_up_one(picture, member) for member in picture.members if member.removed)


def _clean_up_one(picture: Picture, member: MemberView) -> Action | Wait:
    destroy = picture.spec.when_scaled == "Delete" and member.entry.replacement_reason != "Corrupt"
    if member.set is not None and not member.set.deleting:
        wipe = _wipe(picture, member) if destroy and member.set.replicas else None
        return wipe or DeleteStatefulSet(member.number, member.name, member.set.name, member.set.uid)
    if member.set is not None or member.pod is not None:
        return Wait("Stop", f"waiting for {member.name} to stop", member.name)
    if destroy and member.claim is not None and member.stamped:
        if member.claim.deleting:
            return Wait("DeleteClaim", f"waiting for the disk of {member.name} to be deleted", member.name)
        return DeleteClaim(member.number, member.name, member.claim.name, member.claim.uid)
    return WriteLatch(
        "ForgetMember", picture.cluster_identity.without(member.number), f"forgetting {member.name}", member.name
    )


def _wipe(picture: Picture, member: MemberView) -> Action | Wait | None:
    """Instructs a removed member to wipe itself. Returns None once it has, or after ``RETIRE_PATIENCE``."""
    node, conf = member.node, picture.configuration
    if conf is None or (node is not None and node.phase in (NodePhase.WAITING, NodePhase.RETIRED)):
        return None
    if picture.seen.removed_for(member.number) > RETIRE_PATIENCE:
        return None
    if member.carries_identity and member.address:
        entry = member.entry
        ground = Retirement(picture.cluster_identity.cluster_id, entry.member_id, entry.disk_uuid, conf.index)
        return Retire(member.number, member.name, member.address, ground)
    return Wait("Retire", f"waiting for {member.name} to wipe its disk and log buffer", member.name)


def recall(picture: Picture) -> Action | None:
    """Restores the entry of a member that is missing from the cluster identity because the status was lost (M3).

    The member is either in the Raft configuration, or was about to be added to it and still has its StatefulSet. Its
    number was issued for this cluster, so the operator manages it. If its claim is missing, its disk is lost, and the
    member is marked for replacement.
    """
    conf, cluster_identity = picture.configuration, picture.cluster_identity
    if conf is None or conf.changing:
        return None
    for entry in (*_forgotten_members(conf, picture.seen), *_forgotten_newcomers(conf, picture)):
        if 0 < entry.number < cluster_identity.next_number and cluster_identity.member(entry.number) is None:
            name = picture.names.member(entry.number)
            wider = replace(cluster_identity, members=(*cluster_identity.members, entry))
            return WriteLatch("RecallMember", wider, f"recalling {name}, which lives on", name)
    return None


def _forgotten_members(conf: Configuration, seen: Observed) -> Iterator[MemberIdentity]:
    for state in conf.members:
        claim = seen.claims.get(state.number)
        kept = claim is not None and claim.member_id == state.member_id
        if state.disk_uuid:
            yield MemberIdentity(state.number, state.member_id, state.disk_uuid, "" if kept else "Gone")


def _forgotten_newcomers(conf: Configuration, picture: Picture) -> Iterator[MemberIdentity]:
    for number, workload in picture.seen.sets.items():
        claim = picture.seen.claims.get(number)
        if claim is None or workload.owner_uid != picture.seen.uid or workload.deleting:
            continue
        if claim.cluster_id == picture.cluster_identity.cluster_id and claim.member_id not in conf.removed:
            yield MemberIdentity(number, claim.member_id, claim.disk_uuid)


def roles_reached(picture: Picture) -> Wait | None:
    """Waits for the steps that only the leader and the members can perform: catching up, promotion and demotion."""
    conf = picture.configuration
    if conf is None:
        if picture.cluster_identity.phase == "Opened" or any(m.carries_identity for m in picture.present):
            return Wait("NoLeader", "waiting for a leader to answer")
        return None
    for member in picture.leaving:
        if member.state is not None:
            return Wait("RemoveMember", f"waiting for {member.name} to give up its vote", member.name)
    for member in picture.staying:
        if member.state is not None and not member.state.caught_up:
            return Wait("CatchUp", f"waiting for {member.name} to catch up", member.name)
    if len(conf.voters) != picture.spec.desired_voters:
        text = f"waiting for the leader to reach {picture.spec.desired_voters} voters, now {len(conf.voters)}"
        return Wait("Roles", text)
    if conf.changing:
        return Wait("Configuration", "waiting for a change of the configuration to be committed")
    strangers = [
        m for m in conf.members if not any(e.member_id == m.member_id for e in picture.cluster_identity.members)
    ]
    if strangers:
        ids = ", ".join(hex_id(m.member_id) for m in strangers)
        return Wait("Strangers", f"members that the operator did not add are in the cluster: {ids}")
    return None


def _leader_address(picture: Picture) -> str:
    return picture.leader.address if picture.leader is not None else ""
