"""Rules for resizing the members' disks.

Disks are expanded in place if their storage class allows it. If it does not, or if the spec names another storage
class, the members are replaced one at a time (``ClusterView.replaced``). A rejected request is repeated meanwhile,
because a storage class can be changed to allow it (J24).
"""

from __future__ import annotations

from collections.abc import Iterator

from raftkv_operator.api.quantities import quantity
from raftkv_operator.api.remedy import Remedy, patch_spec
from raftkv_operator.api.types import ClusterSpec
from raftkv_operator.decide.actions.objects import GrowDisk
from raftkv_operator.decide.cluster_view import ClusterView
from raftkv_operator.decide.decisions import Stall, Wait
from raftkv_operator.decide.member_view import MemberView, votes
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
    for member in view.present:
        action = _request(view, member)
        if action is not None and not action.was_refused and member.number not in view.needs_new_disk:
            yield action


def repeat_refused(view: ClusterView) -> Iterator[GrowDisk]:
    """Repeats the rejected requests of the members that would keep their disks if the requests were accepted (J24).

    A request that is backing off is omitted. It would become a wait, and hide the progress of the replacement.
    """
    for member in view.unmarked:
        action = _request(view, member)
        if action is None or not action.was_refused or action.task in view.observed.actions.deferred:
            continue
        cause = view.needs_new_disk.get(member.number)
        has_lost_vote = member in view.leaving and not votes(member)
        if (cause is None or cause.resize_refused) and not has_lost_vote:
            yield action


def _request(view: ClusterView, member: MemberView) -> GrowDisk | None:
    claim, size = member.claim, view.spec.storage_size
    if claim is None or not claim.volume or not claim.size or not claim.needs_resize_to(size):
        return None
    if claim.deleting and not view.observed.is_out_of_space(member.number):
        return None
    return GrowDisk(member.number, member.name, claim.uid, claim.capacity or claim.size, size, claim.is_refused(size))


def shrinking(view: ClusterView) -> Stall | None:
    """Stalls if ``storage.size`` is smaller than the existing disks, and than a size that the operator requested (J25).

    The API server cannot reject this itself if the field was previously unset. Disks that something else has enlarged
    get only a remark in the status. So do those of a cluster created by release 0.1.0, which expanded no claims. A
    cluster without a leader needs a more urgent remedy.
    """
    desired, size, claims = view.observed.rejected.size, view.spec.storage_size, _data_claims(view.observed)
    if not desired or not view.cluster_identity.defaults or view.leaderless:
        return None
    if not any(quantity(desired) < quantity(claim.requested_size) for claim in claims if claim.requested_size):
        return None
    name = view.names.member(min(claim.number for claim in claims if claim.granted == size))
    text = f"storage.size is {desired}, but the disk of {name} has {size}, and disks cannot shrink"
    command = patch_spec(view.observed.namespace, view.observed.name, {"storage": {"size": size}})
    return Stall("DisksOnlyGrow", text, Remedy("GrowVolumes", f"Set storage.size to at least {size}", command))


def growing(view: ClusterView) -> Iterator[Wait]:
    """Yields a wait for each disk that has not reached its requested size."""
    return (wait for _, wait in awaited_expansions(view))


def awaited_expansions(view: ClusterView) -> Iterator[tuple[MemberView, Wait]]:
    """Yields each member whose disk is still growing, with the wait that quotes its claim.

    A disk that already has the size in the spec is not awaited, even if its claim requests more.
    """
    for member in view.present:
        claim = member.claim
        if claim is None or not claim.is_growing or quantity(claim.capacity) >= quantity(view.spec.storage_size):
            continue
        unexplained = "no resize has started" if claim.resize is None else "the resize is in progress"
        report = resize_report(view.observed, member.number).removesuffix(".") or unexplained
        text = f"waiting for the disk of {member.name} to grow from {claim.capacity} to {claim.size}"
        yield member, Wait("GrowDisk", f"{text}: {report} (claim {claim.name})", member.name, awaits_member=False)


def resize_report(observed: Observed, number: int) -> str:
    """Returns the driver's message about the resize of a member's claim. Empty if there is none."""
    resize = observed.claims[number].resize
    return (resize.message if resize is not None else "") or observed.health.resize_errors.get(number, "")
