"""Finds a cluster's data on claims that record no identity, such as claims re-created for retained volumes (M3).

A read-only pod reports the identity on each disk. The pods hold the only copy of these reports, so a claim is not
modified until the user confirms its cluster with ``Adopt CLUSTER-ID``, or ``status.identity`` already binds its disk.
The operator then restores the claim's labels and annotations, and ``identity`` treats it like any retained claim.

A report proves only whose disk it is. The member still checks that the disk is current and not a copy (M4, M5).
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Mapping
from dataclasses import dataclass, replace
from typing import ClassVar, Final

from raftkv_operator.api import constants
from raftkv_operator.api.log_buffer import UsedBuffers, claim_suffix, split_suffix
from raftkv_operator.api.remedy import Remedy, patch_spec
from raftkv_operator.api.types import ClusterSpec, MemberIdentity, Names, hex_id
from raftkv_operator.decide.actions.identity import WriteIdentity
from raftkv_operator.decide.bootstrap import identity, repeated_requests
from raftkv_operator.decide.cluster_view import ClusterView
from raftkv_operator.decide.decisions import Action, MemberAction, RuleResult, Stall, Wait
from raftkv_operator.observe.disks import DiskReport, InspectionView, UnexplainedClaim
from raftkv_operator.observe.state import Observed

MAX_INSPECTED_CLAIMS: Final = 64
MAX_NAMED_CLAIMS: Final = 5
_RENAME: Final = Remedy("RenameCluster", "Give this cluster another name")


@dataclass(frozen=True, slots=True)
class InspectDisk(MemberAction):
    """Creates the pod that reports the identity on a claim's disk."""

    claim: UnexplainedClaim

    def describe(self) -> str:
        """Returns the description for logs, Events and the status."""
        return f"inspecting the existing claim {self.claim.name}"


@dataclass(frozen=True, slots=True)
class DeleteInspection(MemberAction):
    """Deletes an inspection pod that is outdated or no longer needed."""

    name: str
    uid: str

    def describe(self) -> str:
        """Returns the description for logs, Events and the status."""
        return f"deleting pod {self.name}"


@dataclass(frozen=True, slots=True)
class AdoptClaim(Action):
    """Adds the cluster's common labels, ``labels`` and ``annotations`` to a claim."""

    founding: ClassVar[bool] = True
    claim: UnexplainedClaim
    cluster_id: int
    labels: Mapping[str, str]
    annotations: Mapping[str, str]

    def describe(self) -> str:
        """Returns the description for logs, Events and the status."""
        return f"adopting claim {self.claim.name}"


def establish(spec: ClusterSpec, observed: Observed) -> Iterable[RuleResult]:
    """Returns the steps toward a cluster identity. Unexplained claims are inspected before one is issued or adopted."""
    recorded, claims = identity.establish(spec, observed), observed.disks.claims
    chose_new = bool(spec.bootstrap_identity) and spec.adopt is None
    has_quorum = isinstance(recorded, WriteIdentity) and recorded.step == "AdoptIdentity" and spec.adopt is None
    if not claims or chose_new or has_quorum:
        return [recorded]
    if len(claims) > MAX_INSPECTED_CLAIMS:
        problem = f"{len(claims)} claims have this cluster's member names, and at most {MAX_INSPECTED_CLAIMS} are read"
        return [_conflict(problem, _RENAME)]
    if steps := list(_inspect(observed, claims)):
        return steps
    if pending := [n for n in claims if not (found := _inspection(observed, n)) or not (found.report or found.problem)]:
        return [Wait("InspectDisk", f"waiting for the inspection or deletion of {_claim_names(observed, pending)}")]
    return _conclude(spec, observed) or [_confirm_unformatted(observed, recorded)]


def _confirm_unformatted(observed: Observed, recorded: RuleResult) -> RuleResult:
    """Replaces the creation of a cluster with a stall if a volume has no file system, which damage can also cause."""
    unformatted = [number for number in observed.disks.claims if observed.disks.inspections[number].unformatted]
    if not unformatted or not isinstance(recorded, WriteIdentity) or recorded.step != "IssueIdentity":
        return recorded
    command = patch_spec(observed.namespace, observed.name, {"bootstrap": {"identity": "New"}})
    remedy = Remedy("CreateCluster", "If no data is expected there, create the cluster on other claims", command)
    return _conflict(f"the storage driver finds no file system on {_claim_names(observed, unformatted)}", remedy)


def _conclude(spec: ClusterSpec, observed: Observed) -> list[RuleResult]:
    """Returns the steps that follow from the finished inspections. There are none if the claims' records decide."""
    inspections = [observed.disks.inspections[number] for number in sorted(observed.disks.claims)]
    unreadable = [found for found in inspections if found.report is None and not found.unformatted]
    reports = {found.number: found.report for found in inspections if found.report and found.report.cluster_id}
    if stall := _first_misplaced(spec, observed, reports):
        return [stall]
    chosen = [number for number, report in reports.items() if report.cluster_id == spec.adopt]
    known = len(chosen) + sum(claim.cluster_id == spec.adopt for claim in identity.annotated_claims(observed))
    # Without a majority, the status would offer a forced recovery although the other disks may be intact.
    if known > len(unreadable):
        return [_adopt_disk(spec, observed, number, reports[number]) for number in chosen]
    if unreadable and (known or len(reports) <= len(unreadable)):
        return [_unreadable(observed, unreadable[0])]
    return [_choice(spec, observed, reports, [found.number for found in unreadable])] if reports else []


def _unreadable(observed: Observed, inspection: InspectionView) -> Stall:
    problem = f"{_claim_names(observed, [inspection.number])} may hold data, but cannot be read: {inspection.problem}"
    command = ("kubectl", "delete", "pod", inspection.name, "-n", observed.namespace)
    return _conflict(problem, Remedy("RepeatInspection", "Correct that, and repeat the inspection", command))


def _first_misplaced(spec: ClusterSpec, observed: Observed, reports: Mapping[int, DiskReport]) -> Stall | None:
    for number, report in reports.items():
        if report.number != number and spec.adopt in (None, report.cluster_id):
            return _misplaced(observed, number, report)
    return None


def _misplaced(observed: Observed, number: int, report: DiskReport) -> Stall:
    names = Names(observed.namespace, observed.name)
    if not report.number:
        problem = f"claim {names.claim(number)} holds the data of a standalone member"
        return _conflict(problem, _RENAME)
    return _conflict(
        f"claim {names.claim(number)} holds the disk of member number {report.number}",
        Remedy(
            "CreateClaims",
            f"Set its volume's reclaim policy to Retain, and bind it to the claim {names.claim(report.number)}",
        ),
    )


def _choice(spec: ClusterSpec, observed: Observed, reports: Mapping[int, DiskReport], unreadable: list[int]) -> Stall:
    """Returns the stall that lists the data, and proposes the most recent cluster. Member numbers only grow."""
    disks = {c.number: c.cluster_id for c in identity.annotated_claims(observed)} | {
        n: r.cluster_id for n, r in reports.items()
    }
    replaced = {report.recovered_from for report in reports.values()}
    newest = disks[max(disks, key=lambda number: (disks[number] not in replaced, number))]
    parts = [
        f"the data of cluster {hex_id(found)} is on {_claim_names(observed, [n for n in disks if disks[n] == found])}"
        for found in dict.fromkeys([newest, *disks.values()])
    ]
    if unreadable:
        parts.append(f"{_claim_names(observed, unreadable)} cannot be read")
    if spec.adopt is not None:
        parts.append(f"no readable disk belongs to cluster {hex_id(spec.adopt)}")
    return _conflict(", and ".join(parts), repeated_requests.adopt(observed, newest))


def _conflict(problem: str, remedy: Remedy) -> Stall:
    return Stall(identity.IDENTITY_CONFLICT, problem, remedy)


def _claim_names(observed: Observed, numbers: Collection[int]) -> str:
    named = ", ".join(map(Names(observed.namespace, observed.name).claim, sorted(numbers)[:MAX_NAMED_CLAIMS]))
    more = f" and {len(numbers) - MAX_NAMED_CLAIMS} more" if len(numbers) > MAX_NAMED_CLAIMS else ""
    return f"claim{'s' if len(numbers) > 1 else ''} {named}{more}"


def reclaim(view: ClusterView) -> Iterator[Action]:
    """Adopts claims that appear after the cluster has its identity, and deletes the finished inspection pods.

    Such a claim holds a disk that is bound to a member, or a disk that an adopted cluster lacks for its quorum.
    """
    observed, current = view.observed, view.cluster_identity
    lacks_quorum = view.spec.adopt == current.cluster_id and (current.awaiting_first_start or view.leaderless)
    missing = {m.number for m in view.present if m.entry.bound and m.claim is None}
    wanted = [n for n in observed.disks.claims if n in missing or (lacks_quorum and current.member(n) is None)]
    yield from _adopt_buffers(view)
    for number in wanted:
        found, entry, name = _inspection(observed, number), current.member(number), view.names.member(number)
        report = found.report if found is not None else None
        if report is None or (report.cluster_id, report.number) != (current.cluster_id, number):
            continue
        if entry is None:
            members = (*current.members, MemberIdentity(number, report.member_id, report.disk_uuid))
            extended = replace(current, members=members, next_number=max(current.next_number, number + 1))
            yield WriteIdentity("RecallMember", extended, f"adding the surviving disk of {name} to the cluster", name)
        elif (entry.member_id, entry.disk_uuid) == (report.member_id, report.disk_uuid):
            yield _adopt_disk(view.spec, observed, number, report)
    yield from _inspect(observed, wanted[:MAX_INSPECTED_CLAIMS])


def _inspection(observed: Observed, number: int) -> InspectionView | None:
    """Returns the valid inspection of an unexplained claim. An edit of the spec may fix an unsuccessful one."""
    claim, found = observed.disks.claims[number], observed.disks.inspections.get(number)
    if found is None or claim.deleting or (found.claim_uid, found.owner_uid) != (claim.uid, observed.uid):
        return None
    return (
        found
        if found.report is not None or found.unformatted or found.generation == observed.resource.generation
        else None
    )


def _inspect(observed: Observed, numbers: Collection[int]) -> Iterator[Action]:
    """Maintains one inspection pod for each of these claims. A leftover pod would block its claim's deletion."""
    names, disks = Names(observed.namespace, observed.name), observed.disks
    for number, found in disks.inspections.items():
        # ``_adopt_disk`` also reads the reports of the claims that are already adopted.
        kept = _inspection(observed, number) if number in numbers else observed.cluster_identity is None
        if not kept and not found.deleting:
            yield DeleteInspection(number, names.member(number), found.name, found.uid)
    for number in numbers:
        if number not in disks.inspections and not disks.claims[number].deleting:
            yield InspectDisk(number, names.member(number), disks.claims[number])


def _adopt_disk(spec: ClusterSpec, observed: Observed, number: int, report: DiskReport) -> Action:
    claim = observed.disks.claims[number]
    annotations = {
        constants.ANNOTATION_CLUSTER_ID: hex_id(report.cluster_id),
        constants.ANNOTATION_MEMBER_ID: hex_id(report.member_id),
        constants.ANNOTATION_DISK_UUID: report.disk_uuid,
        constants.ANNOTATION_OLDEST: report.oldest_version,
    }
    # A drained member returns to its host too. Otherwise it could occupy the host of another member's buffer.
    if spec.log_buffer_path and any(i.report and i.report.undrained for i in observed.disks.inspections.values()):
        annotations[constants.ANNOTATION_USED_BUFFERS] = UsedBuffers(host=report.host).encode(claim.uid)
    return AdoptClaim(claim, report.cluster_id, {constants.LABEL_NUMBER: str(number)}, annotations)


def _adopt_buffers(view: ClusterView) -> Iterator[Action]:
    """Adopts the members' buffer claims by name. A member verifies its log buffer against its manifest (D12)."""
    template, members = view.spec.buffer_claim_template, {m.number for m in view.present if m.entry.bound}
    for claim in view.observed.disks.buffer_claims:
        suffix, _ = split_suffix(claim_suffix(claim.name))
        if template is not None and suffix == template.suffix and claim.number in members:
            labels = {constants.LABEL_BUFFER_OF: str(claim.number)}
            annotations = {constants.ANNOTATION_CLAIM_TEMPLATE: template.encode()}
            yield AdoptClaim(claim, view.cluster_identity.cluster_id, labels, annotations)
