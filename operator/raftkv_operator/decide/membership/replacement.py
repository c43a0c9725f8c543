"""Rules for replacing members (J4, J5, J7).

A replacement is the last resort, and is reversible unless the loss is final.

Most replacements need no step of their own. A member that is being replaced (``Picture.replaced``) does not count
toward ``replicas``. A new number is therefore reserved, and the new member joins and takes over the vote in one step
while the old member keeps running. If the cause disappears, the old member counts again and the new member leaves.

The old member is marked for replacement in the cluster identity only if it must be stopped first. The mark is removed
again if the loss was not final.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from typing import Final

from raftkv_operator.decide.actions.identity import WriteLatch
from raftkv_operator.decide.cluster_view import Picture
from raftkv_operator.decide.decisions import Action, Wait
from raftkv_operator.decide.member_view import MemberView, votes
from raftkv_operator.decide.membership.evidence import Ground, ground, named
from raftkv_operator.decide.membership.stop_safety import objection

MISSING: Final = "Missing"


def condemn(picture: Picture) -> Action | None:
    """Marks a member for replacement in the cluster identity, which causes it to be stopped.

    A member whose log is proven lost or whose files are corrupt is marked immediately, because it must never vote
    again. A member whose disk may still come back is marked only if it occupies a host while its replacement cannot be
    scheduled. Voters are marked one at a time, and never if the quorum needs them.
    """
    if picture.configuration is None:
        return None
    under_way = any(m.entry.replacement_reason and votes(m) for m in picture.present)
    for member in picture.sound:
        why = picture.doomed.get(member.number)
        if why is None or member.active or (under_way and votes(member)) or objection(picture, member):
            continue
        if not why.final and not _in_the_way(picture, member):
            continue
        cluster_identity = picture.cluster_identity.with_member(replace(member.entry, replacement_reason=why.reason))
        if why.final:
            words = f"replacing {member.name}: {why.words}"
            return WriteLatch("CondemnMember", cluster_identity, words, member.name, why.reason)
        words = f"stopping {member.name}, whose host is needed to replace it: {why.words}"
        return WriteLatch("CondemnMember", cluster_identity, words, member.name)
    return None


def _in_the_way(picture: Picture, member: MemberView) -> bool:
    """Returns whether a member's pod occupies a usable host while a new member cannot be scheduled."""
    pod = member.pod
    if pod is None or not pod.host or pod.deleting or pod.host in picture.spec.leave_hosts:
        return False
    host = picture.seen.hosts.get(pod.host)
    return (host is None or host.usable) and any(_finds_no_host(m) for m in picture.counted)


def _finds_no_host(member: MemberView) -> bool:
    return member.state is None and member.pod is not None and not member.pod.host and bool(member.pod.held_up)


def pardon(picture: Picture) -> Action | None:
    """Unmarks a member that was marked for replacement because its disk or host was missing.

    The mark is removed if the member is running, if it could run again, or if the cluster has no leader without it. A
    member whose data is proven lost or corrupt stays marked (J4).
    """
    for member in picture.present:
        if not member.entry.replacement_reason or member.entry.final:
            continue
        why = _pardon(picture, member)
        if why:
            cluster_identity = picture.cluster_identity.with_member(replace(member.entry, replacement_reason=""))
            return WriteLatch("PardonMember", cluster_identity, f"keeping {member.name}: {why}", member.name)
    return None


def _pardon(picture: Picture, member: MemberView) -> str:
    if member.active or member.carries_identity:
        return "it runs"
    if picture.configuration is None:
        return "no leader answers without it" if picture.unled else ""
    if member.entry.replacement_reason == "Gone" and ground(picture.seen, member) is None:
        return "its disk and its host are there"
    return ""


def missing(picture: Picture) -> Iterator[Wait]:
    """Yields a wait, with the reason, for each member that is or will be replaced.

    The wait also reports if the replacement cannot be scheduled.
    """
    for member in picture.sound:
        why = picture.replaced.get(member.number) or ground(picture.seen, member)
        if why is None or why.final:
            continue
        if member.number not in picture.replaced:
            yield Wait(
                MISSING, f"waiting for {member.name}: {why.words}; {_prospect(picture, member, why)}", member.name
            )
            continue
        new = next((m for m in picture.counted if _finds_no_host(m)), None)
        if new is not None and new.pod is not None:
            text = (
                f"a host is needed for {new.name}, which is to replace {member.name} ({why.words}): {new.pod.held_up}"
            )
            yield Wait("Replace", text, new.name)
        else:
            yield Wait("Replace", f"replacing {member.name}: {why.words}", member.name)


def postponed(picture: Picture) -> Wait | None:
    """Returns a wait that explains why the members in ``spec.replaceMembers`` are not being replaced yet (J12)."""
    names = [m.name for m in picture.sound if named(picture.spec, m)]
    if not names or picture.replaced or picture.configuration is None:
        return None
    return Wait("Replace", f"waiting until all other members are well to replace {', '.join(names)}", names[0])


def _prospect(picture: Picture, member: MemberView, why: Ground) -> str:
    if picture.configuration is None:
        return "no leader answers without it"
    if why.open and member.pod is not None and member.pod.held_up:
        return f"it needs another host: {member.pod.held_up}"
    if member.number in picture.doomed:
        return "it is replaced after another one"
    return "it is replaced if that lasts for nodeLossPolicy.replaceAfter"
