"""Disks grow in place where their storage class lets them. Where it does not, or another class is wished, members are
replaced one by one (``Picture.replaced``)."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace

from raftkv_operator.api.quantities import quantity
from raftkv_operator.api.types import ClusterSpec
from raftkv_operator.decide.actions import GrowDisk, Stall, Wait
from raftkv_operator.decide.picture import Picture
from raftkv_operator.observe.views import ClaimView, Observed


def kept_size(spec: ClusterSpec, seen: Observed) -> tuple[ClusterSpec, str]:
    """The spec with the size that the disks have, where its user says none or less, and the one that was refused.

    The next member would else get a disk that is too small for the data, and a line that is taken away would have disks
    grow that nobody wishes to.
    """
    least = min((one.granted for one in _holding(seen) if one.granted), key=quantity, default=spec.storage_size)
    if "storage.size" in spec.left_open:
        return replace(spec, storage_size=least), ""
    if quantity(spec.storage_size) < quantity(least):
        return replace(spec, storage_size=least), spec.storage_size
    return spec, ""


def _holding(seen: Observed) -> list[ClaimView]:
    """The claims that tell how much room the data need: the members', or until there are any, those of the last members
    of the cluster that was given up for this one. What was kept of removed members may be from before disks grew."""
    if seen.member_claims or seen.latch is None or not seen.latch.given_up:
        return seen.member_claims
    former = [one for one in seen.claims.values() if one.cluster_id == seen.latch.given_up]
    last = max((one.configuration for one in former if one.configuration), key=lambda one: one.index, default=None)
    return [one for one in former if last is None or one.member_id in last.members]


def grow(picture: Picture) -> Iterator[GrowDisk]:
    """Asks for larger disks, also in the place of still larger ones that were asked for by mistake. One that has no
    volume yet cannot be changed, and gets one of its first size."""
    wished = picture.spec.storage_size
    for member in picture.present:
        claim = member.claim
        if claim is None or claim.deleting or not claim.volume or not claim.size or member.number in picture.outgrown:
            continue
        if claim.must_ask_for(wished):
            yield GrowDisk(member.number, member.name, claim.uid, claim.granted or claim.size, wished)


def shrinking(picture: Picture) -> Stall | None:
    """Refuses a size below that of the disks, which the API server does not know of where the line had been left out.
    A cluster of release 0.1.0 is only told: its claims may have been enlarged by hand, and it was well so."""
    wished, size = picture.seen.refused_size, picture.spec.storage_size
    if not wished or not picture.latch.defaults:
        return None
    name = picture.names.member(min(one.number for one in _holding(picture.seen) if one.granted == size))
    text = f"storage.size says {wished}, and the disk of {name} has {size}: disks only grow, wish no less"
    return Stall("DisksOnlyGrow", text)


def growing(picture: Picture) -> Iterator[Wait]:
    """Waits for disks that are smaller than what was asked for, in the words of who makes them grow. One that was asked
    to be larger than is wished now is not waited for."""
    for member in picture.present:
        claim = member.claim
        if claim is None or not claim.capacity or not claim.size:
            continue
        if quantity(claim.capacity) >= min(quantity(claim.size), quantity(picture.spec.storage_size)):
            continue
        said = f": {claim.resize}" if claim.resize else ""
        text = f"waiting for the disk of {member.name} to grow from {claim.capacity} to {claim.size}{said}"
        yield Wait("GrowDisk", text, member.name)
