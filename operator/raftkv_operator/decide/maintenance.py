"""Rules that maintain the shared objects and the claims' annotations, and that report unhealthy members."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace

from raftkv_operator.api import constants
from raftkv_operator.decide.actions.objects import ApplyShared, DeleteClaim, DeleteStatefulSet, NoteConfiguration
from raftkv_operator.decide.bootstrap.new_cluster import stamp_claim
from raftkv_operator.decide.cluster_view import Picture
from raftkv_operator.decide.decisions import Action, Wait
from raftkv_operator.observe.object_views import NotedConfiguration


def shared_objects(picture: Picture) -> Iterator[Action]:
    """Creates or corrects the shared Secret, Services and PodDisruptionBudget."""
    return (ApplyShared(key) for key in picture.seen.drift)


def token(picture: Picture) -> Wait | None:
    """Returns a wait that lists the members that reject the operator's token.

    This rule runs early, so that the cause is reported instead of its symptoms.
    """
    if not picture.seen.refusing:
        return None
    names = ", ".join(map(picture.names.member, sorted(picture.seen.refusing)))
    text = (
        f"waiting for members that have yet to read the token in Secret {picture.names.admin_secret}, which their "
        f"kubelets bring within a minute or two: {names}"
    )
    return Wait(constants.REASON_TOKEN, text)


def orphans(picture: Picture) -> Iterator[Action]:
    """Deletes the StatefulSets and claims of member numbers that were released before they had an identity.

    A claim is an orphan only if it was created for this custom resource and never had an identity. A claim without
    annotations may have lost them, and a claim with an identity holds data that a retention policy kept. The
    StatefulSet of a claim with an identity is an orphan only if that member's removal is committed (M10), or if its
    cluster was abandoned. No member of an abandoned cluster may run again.
    """
    cluster_identity, seen, names = picture.cluster_identity, picture.seen, picture.names
    removed = picture.configuration.removed if picture.configuration is not None else frozenset()
    for number, workload in sorted(seen.sets.items()):
        ours, beside = workload.owner_uid == seen.uid, seen.claims.get(number)
        abandoned = beside is not None and beside.cluster_id in cluster_identity.superseded
        harmless = beside is None or not beside.stamped or beside.member_id in removed or abandoned
        if cluster_identity.member(number) is None and ours and harmless and not workload.deleting:
            yield DeleteStatefulSet(number, names.member(number), workload.name, workload.uid)
    for number, claim in sorted(seen.claims.items()):
        unused = number not in seen.sets and number not in seen.pods and number < cluster_identity.next_number
        if cluster_identity.member(number) is None and unused and claim.unused_by(seen.uid) and not claim.deleting:
            yield DeleteClaim(number, names.member(number), claim.name, claim.uid)


def stamps(picture: Picture) -> Action | None:
    """Restores the identity annotations on a member's claim if they were removed (M3).

    The member that runs on the disk proves whose disk it is. A claim that is newer than the pod belongs to another disk
    and is skipped.
    """
    for member in picture.present:
        claim, pod = member.claim, member.pod
        if claim is None or claim.deleting or claim.lost or pod is None or not member.carries_identity:
            continue
        whole = claim.stamped and member.stamped
        older = claim.created is not None and pod.created is not None and claim.created <= pod.created
        if not whole and older and claim.cluster_id in (0, picture.cluster_identity.cluster_id):
            return stamp_claim(picture, member, claim)
    return None


def witnesses(picture: Picture) -> Action | None:
    """Records on each member's claim the state that is needed if only the claims remain (M3).

    That state is the next member number, the members and voters, the oldest version that can be started, and the TLS
    mode of the client port. The next number is recorded before any object of a newly reserved number is created. A
    configuration change that affects only the settings causes no write.
    """
    conf, cluster_identity, clients = picture.configuration, picture.cluster_identity, picture.spec.stage.clients
    for member in picture.present:
        claim = member.claim
        if claim is None or claim.deleting or not member.stamped:
            continue
        noted = claim.configuration
        wished, oldest = noted, claim.oldest_version
        if conf is not None and not conf.changing:
            oldest = picture.seen.oldest_version or oldest
            voters, members = (frozenset(m.member_id for m in some) for some in (conf.voters, conf.members))
            if noted is None or (noted.voters, noted.members) != (voters, members):
                wished = NotedConfiguration(cluster_identity.next_number, conf.index, voters, members)
        if wished is not None and wished.next_number != cluster_identity.next_number:
            wished = replace(wished, next_number=cluster_identity.next_number)
        if wished is not None and (wished, oldest, clients) != (noted, claim.oldest_version, claim.clients):
            return NoteConfiguration(member.number, member.name, claim.uid, wished, oldest, clients)
    return None


def failing(picture: Picture) -> Wait | None:
    """Returns a wait for the first member that fails to start, with its exit code and message.

    This rule precedes the general waits, so that the cause is reported instead of its symptoms.
    """
    for member in picture.sound:
        pod = member.pod
        if pod is not None and pod.exit_code and not member.carries_identity:
            said = f": {pod.exit_message}" if pod.exit_message else ""
            text = f"waiting for {member.name}, whose node last exited with code {pod.exit_code}{said}"
            return Wait("Recovery", text, member.name)
    return None


def all_ready(picture: Picture) -> Wait | None:
    """Waits until every member's pod is ready."""
    for member in picture.sound:
        pod = member.pod
        if pod is None or not pod.ready:
            return Wait("Starting", f"waiting for {member.name} to be ready", member.name)
    return None
