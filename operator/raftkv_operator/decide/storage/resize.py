"""Rules for resizing the members' disks.

Disks are expanded in place if their storage class allows it. If it does not, or if the spec names another storage
class, the members are replaced one at a time (``ClusterView.replaced``).
"""

from __future__ import annotations

from collections.abc import Iterator

from raftkv_operator.api.quantities import quantity
from raftkv_operator.api.remedy import Remedy, patch_spec
from raftkv_operator.api.types import ClusterSpec
from raftkv_operator.decide.actions.objects import GrowDisk
from raftkv_operator.decide.cluster_view import ClusterView
from raftkv_operator.decide.decisions import Stall, Wait
from raftkv_operator.observe.object_views import ClaimView
from raftkv_operator.observe.state import Observed


def effective_size(spec: ClusterSpec, observed: Observed) -> tuple[str, str]:
    """Returns the effective storage size, and the requested size if it was rejected (otherwise empty).

    If ``storage.size`` is unset or smaller than the existing disks, the size of the smallest existing disk is used.
    Otherwise a new member could get a disk that is too small for the data, and removing the field could expand disks
    unintentionally.
    """
    least = min(
        (claim.granted for claim in _data_claims(observed) if claim.granted), key=quantity, default=spec.storage_size
    )
    if "storage.size" in spec.defaulted_settings:
        return least, ""
    if quantity(spec.storage_size) < quantity(least):
        return least, spec.storage_size
    return spec.storage_size, ""


def _data_claims(observed: Observed) -> list[ClaimView]:
    """Returns the claims whose sizes indicate how much space the data needs.

    These are the members' claims. While a recovered cluster has none, they are the claims of the last members of the
    cluster that it replaces. Retained claims of removed members are excluded, because they may predate an expansion.
    """
    if observed.member_claims or observed.cluster_identity is None or not observed.cluster_identity.abandoned:
        return observed.member_claims
    former = [claim for claim in observed.claims.values() if claim.cluster_id == observed.cluster_identity.abandoned]
    last = max(
        (claim.configuration for claim in former if claim.configuration),
        key=lambda recorded: recorded.index,
        default=None,
    )
    return [claim for claim in former if last is None or claim.member_id in last.members]


def grow(view: ClusterView) -> Iterator[GrowDisk]:
    """Yields an expansion for each claim that must request the size in the spec.

    This also corrects an earlier request that was too large by mistake. An unbound claim cannot be changed, so it is
    skipped and gets a volume of its original size.
    """
    desired = view.spec.storage_size
    for member in view.present:
        claim = member.claim
        if (
            claim is None
            or (claim.deleting and not view.observed.is_out_of_space(member.number))
            or not claim.volume
            or not claim.size
            or member.number in view.needs_new_disk
        ):
            continue
        if claim.needs_resize_to(desired) and claim.denied_size != desired:
            yield GrowDisk(member.number, member.name, claim.uid, claim.granted or claim.size, desired)


def shrinking(view: ClusterView) -> Stall | None:
    """Stalls if ``storage.size`` is smaller than the existing disks.

    The API server cannot reject this itself if the field was previously unset. A cluster created by release 0.1.0 gets
    only a remark in its status, because its claims may have been expanded manually, and it was healthy that way.
    """
    desired, size = view.observed.rejected.size, view.spec.storage_size
    if not desired or not view.cluster_identity.defaults:
        return None
    name = view.names.member(min(claim.number for claim in _data_claims(view.observed) if claim.granted == size))
    text = f"storage.size is {desired}, but the disk of {name} has {size}, and disks cannot shrink"
    command = patch_spec(view.observed.namespace, view.observed.name, {"storage": {"size": size}})
    return Stall("DisksOnlyGrow", text, Remedy("GrowVolumes", f"Set storage.size to at least {size}", command))


def growing(view: ClusterView) -> Iterator[Wait]:
    """Yields a wait for each disk that has not reached its requested size, with the claim's resize message.

    A disk that already has the size in the spec is not awaited, even if its claim requests more.
    """
    for member in view.present:
        claim = member.claim
        if claim is None or not claim.capacity or not claim.size:
            continue
        if quantity(claim.capacity) >= min(quantity(claim.size), quantity(view.spec.storage_size)):
            continue
        reported = f": {claim.resize}" if claim.resize else ""
        text = f"waiting for the disk of {member.name} to grow from {claim.capacity} to {claim.size}{reported}"
        yield Wait("GrowDisk", text, member.name, is_error=claim.resize_failed)
