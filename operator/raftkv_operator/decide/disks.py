"""Disks grow in place where their storage class lets them. Where it does not, or another class is wished, members are
replaced one by one (``Picture.replaced``)."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace

from raftkv_operator.api.quantities import quantity
from raftkv_operator.api.types import ClusterSpec
from raftkv_operator.decide.actions import GrowDisk, Stall, Wait
from raftkv_operator.decide.picture import Picture
from raftkv_operator.observe.views import Observed


def kept_size(spec: ClusterSpec, seen: Observed) -> ClusterSpec:
    """The spec with the size that the disks have, where its user says none: a line that is taken away would else give
    the next member a disk that is too small for the data, or have disks grow that nobody wishes to."""
    if "storage.size" not in spec.left_open:
        return spec
    sizes = [size for one in seen.claims.values() if one.stamped and not one.given_up and (size := one.granted)]
    least = min(sizes, key=quantity, default=spec.storage_size)
    return replace(spec, storage_size=least)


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
    """Refuses a size below the one that the cluster began with, which the API server does not know: until then the
    size had been left open."""
    wished, first = picture.spec.storage_size, picture.latch.defaults.get("storageSize")
    if first is None or quantity(wished) >= quantity(first):
        return None
    for member in picture.present:
        size = member.claim.granted if member.claim is not None else ""
        if size and quantity(size) > quantity(wished):
            text = (
                f"storage.size says {wished}, and the disk of {member.name} has {size}: disks only grow, wish no less"
            )
            return Stall("DisksOnlyGrow", text)
    return None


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
