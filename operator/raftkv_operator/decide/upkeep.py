"""Keeping shared objects and claims as they should be, and saying which member is not well."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace

from raftkv_operator.api import constants
from raftkv_operator.decide.actions import (
    Action,
    ApplyShared,
    DeleteClaim,
    DeleteStatefulSet,
    NoteConfiguration,
    Wait,
)
from raftkv_operator.decide.formation import stamp_claim
from raftkv_operator.decide.picture import Picture
from raftkv_operator.observe.views import NotedConfiguration


def shared_objects(picture: Picture) -> Iterator[Action]:
    """Puts Secret, Services and disruption budget in place."""
    return (ApplyShared(key) for key in picture.seen.drift)


def token(picture: Picture) -> Wait | None:
    """Says which members refuse the operator, before anything that only follows from it."""
    if not picture.seen.refusing:
        return None
    names = ", ".join(map(picture.names.member, sorted(picture.seen.refusing)))
    text = (
        f"waiting for members that have yet to read the token in Secret {picture.names.admin_secret}, which their "
        f"kubelets bring within a minute or two: {names}"
    )
    return Wait(constants.REASON_TOKEN, text)


def orphans(picture: Picture) -> Iterator[Action]:
    """Takes away what belongs to numbers that were given back before they had an identity.

    A claim is an orphan only if it was made for this custom resource and never had an identity. One that says nothing
    may have lost its annotations, and one with an identity is data that a retention policy kept. A StatefulSet beside
    the latter is an orphan only if the identity's removal is committed (M10), or if its cluster was given up: no member
    of that is to run again.
    """
    latch, seen, names = picture.latch, picture.seen, picture.names
    removed = picture.configuration.removed if picture.configuration is not None else frozenset()
    for number, workload in sorted(seen.sets.items()):
        ours, beside = workload.owner_uid == seen.uid, seen.claims.get(number)
        given_up = beside is not None and beside.cluster_id in latch.superseded
        harmless = beside is None or not beside.stamped or beside.member_id in removed or given_up
        if latch.member(number) is None and ours and harmless and not workload.deleting:
            yield DeleteStatefulSet(number, names.member(number), workload.name, workload.uid)
    for number, claim in sorted(seen.claims.items()):
        unused = number not in seen.sets and number not in seen.pods and number < latch.next_number
        if latch.member(number) is None and unused and claim.unused_by(seen.uid) and not claim.deleting:
            yield DeleteClaim(number, names.member(number), claim.name, claim.uid)


def stamps(picture: Picture) -> Action | None:
    """Writes a member's identity on its claim again if somebody has taken it away (M3): the node that runs on the disk
    says whose it is. A claim that is newer than the pod is another disk's."""
    for member in picture.present:
        claim, pod = member.claim, member.pod
        if claim is None or claim.deleting or claim.lost or pod is None or not member.carries_identity:
            continue
        whole = claim.stamped and member.stamped
        older = claim.created is not None and pod.created is not None and claim.created <= pod.created
        if not whole and older and claim.cluster_id in (0, picture.latch.cluster_id):
            return stamp_claim(picture, member, claim)
    return None


def witnesses(picture: Picture) -> Action | None:
    """Writes on each member's claim what must be known when nothing but the claims is left: the next number, before
    anything of the numbers below it exists, who votes (M3), the oldest version that can be started, and whether
    clients come with TLS. A change of settings alone is not worth it."""
    conf, latch, clients = picture.configuration, picture.latch, picture.spec.stage.clients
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
                wished = NotedConfiguration(latch.next_number, conf.index, voters, members)
        if wished is not None and wished.next_number != latch.next_number:
            wished = replace(wished, next_number=latch.next_number)
        if wished is not None and (wished, oldest, clients) != (noted, claim.oldest_version, claim.clients):
            return NoteConfiguration(member.number, member.name, claim.uid, wished, oldest, clients)
    return None


def failing(picture: Picture) -> Wait | None:
    """Says which node does not come up, and its last words, before anything that only follows from it."""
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
