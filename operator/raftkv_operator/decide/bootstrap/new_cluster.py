"""Rules that create a cluster: bootstrap once, and open to clients (M1, M2)."""

from __future__ import annotations

from dataclasses import replace

from raftkv_operator.api import constants
from raftkv_operator.api.remedy import Remedy
from raftkv_operator.api.types import hex_id
from raftkv_operator.api.wording import count
from raftkv_operator.decide.actions.admin import Bootstrap
from raftkv_operator.decide.actions.identity import WriteIdentity
from raftkv_operator.decide.bootstrap.from_backup import await_backup, first_settings, restore_preparation
from raftkv_operator.decide.cluster_view import ClusterView
from raftkv_operator.decide.decisions import Action, Stall, Wait
from raftkv_operator.decide.member_view import MemberView
from raftkv_operator.decide.membership.evidence import replacement_cause
from raftkv_operator.decide.security.users import allows_opening


def bootstrap(view: ClusterView) -> Action | Wait | Stall | None:
    """Bootstraps the first member.

    This happens once, in phase ``Latched``, and only while no running member has an identity (M1, M2).
    """
    cluster_identity = view.cluster_identity
    if cluster_identity.phase != "Latched" or view.configuration is not None:
        return None
    first_member = next((m for m in view.present if m.number == cluster_identity.first_member), None)
    if first_member is None or not first_member.entry.bound:
        return await_backup(view) or Wait("Starting", "waiting for the first member to start")
    lost = _lost_before_opening(view, first_member)
    if lost:
        remedy = Remedy("RecreateCluster", "Delete this cluster and its claims, and create it again")
        if cluster_identity.abandoned:
            remedy = Remedy(
                "CorrectSpec",
                f"Set spec.recovery.clusterID to {hex_id(cluster_identity.cluster_id)} to repeat the recovery",
            )
        return Stall(
            "BootstrapFailed",
            f"{lost} lost before bootstrap completed. The cluster never accepted a write",
            remedy,
        )
    if any(m.runs_with_identity for m in view.present):
        return None
    if not first_member.empty or not first_member.annotated:
        return Wait("Starting", f"waiting for {first_member.name} to start", first_member.name)
    if restore_preparation(view, first_member) is not None:
        return None  # the pod's init container restores the backup and bootstraps the member
    waits = await_backup(view)
    if waits is not None:
        return waits
    if cluster_identity.abandoned:
        field = (
            f"recovery.backTo of cluster {hex_id(cluster_identity.abandoned)}"
            if cluster_identity.restoring_in_place
            else "bootstrap.restore"
        )
        return Stall(
            "RecoveryImpossible",
            f"cluster {hex_id(cluster_identity.abandoned)} was abandoned in order to restore a backup, but "
            f"spec.{field} no longer names a backup",
            Remedy("CorrectSpec", "Set the field again"),
        )
    settings = first_settings(view.spec)
    return Bootstrap(
        first_member.number, first_member.name, first_member.address, view.identity(first_member), settings
    )


def _lost_before_opening(view: ClusterView, first_member: MemberView) -> str:
    """Returns the subject and verb of a sentence that names the members whose loss prevents an election, if any."""
    if _is_lost(view, first_member):
        return f"the first member, {first_member.name}, was"
    # The voters are known only from members that run. Until one does, any bound member counts as a possible voter.
    voters = [m for m in view.present if view.may_vote(m)] if first_member.runs_with_identity else []
    lost = [m.name for m in voters if _is_lost(view, m)]
    return f"the voters {', '.join(lost)} were" if 2 * len(lost) > len(voters) else ""


def _is_lost(view: ClusterView, member: MemberView) -> bool:
    code = view.observed.last_exit(member.pod) if member.pod is not None else None
    cause = replacement_cause(view.observed, member)
    return (
        member.claim is None
        or code in (constants.EXIT_PROVEN_LOST, constants.EXIT_CORRUPT)
        or (cause is not None and cause.reason == "Absent")
    )


def open_cluster(view: ClusterView) -> Action | None:
    """Opens the cluster to clients when it has the desired voters and enforces ``spec.auth`` (M2), irreversibly."""
    conf, cluster_identity = view.configuration, view.cluster_identity
    if cluster_identity.phase != "Latched" or conf is None or conf.changing:
        return None
    # A voter restarts to release the backup's volume, and still responds while its pod terminates.
    if any(m.pod is not None and m.pod.mounts_other_claim for m in view.present if view.may_vote(m)):
        return None
    # A recovered cluster opens with one voter, because its clients are waiting and hosts may be lost.
    desired = 1 if cluster_identity.abandoned else view.spec.desired_voters
    if len(conf.voters) < desired or conf.live_voters < len(conf.voters) or not allows_opening(view):
        return None
    message = f"opening the cluster to clients with {count(len(conf.voters), 'voter')}"
    return WriteIdentity("OpenCluster", replace(cluster_identity, phase="Opened", restoring_in_place=False), message)
