"""Describes a dispute, and the step that ends it (J19)."""

from __future__ import annotations

from dataclasses import replace

from raftkv_operator.api.constants import ANNOTATION_RESOLVE_DISPUTE
from raftkv_operator.api.remedy import Remedy
from raftkv_operator.api.types import ClusterSpec
from raftkv_operator.diagnose.remedies import absent_members, member_names, replace_members, start_members
from raftkv_operator.observe.state import Observed


def describe_dispute(spec: ClusterSpec, observed: Observed) -> tuple[str, Remedy | None]:
    """Returns the state of the open dispute, and its remedy. There is none while the members make progress."""
    text = observed.health.dispute.get("message", "")
    if not any(report.divergence or report.dispute for report in observed.health.integrity.values()):
        text = f"the members have not all been compared since this report: {text}"
        remedy = _discard_lost(spec, observed)
    elif "id" in observed.health.dispute:
        text, remedy = _choose_by_annotation(observed)
    else:
        text = f"members hold different data, and none is overwritten automatically: {text}"
        remedy = None
    if absent := absent_members(observed):
        return text, start_members(observed, absent)
    # A member that is about to return may have the correct data.
    settled = all(
        e.number in observed.health.integrity or observed.obstacle(e.number) for e in observed.current_members
    )
    return text, remedy if settled else None


def _choose_by_annotation(observed: Observed) -> tuple[str, Remedy | None]:
    dispute, choice = observed.health.dispute, observed.resource.dispute_choice
    text = dispute["message"]
    lasting = {f"{observed.name}-{e.number}" for e in observed.current_members if not observed.permanent_loss(e.number)}
    if observed.chosen_members & lasting:
        return f"{text}. The rejected members copy the kept data, one at a time", None
    named = next((name for name in dispute["members"] if choice == f"{dispute['id']}/{name}"), "")
    if named in lasting:
        return f"{text}. The choice {choice} takes effect when that member responds", None
    if named or observed.chosen_members:
        text += ". No chosen member can start, so only raftkv salvage can still read that data"
    elif choice:
        text += f". The choice {choice!r} has no effect, because it does not name this dispute and one of these members"
    annotation = f"{ANNOTATION_RESOLVE_DISPUTE}={dispute['id']}/MEMBER"
    return text, Remedy(
        "ChooseData",
        "Compare their keys, and name the MEMBER whose data is correct",
        ("kubectl", "annotate", "rkv", observed.name, "-n", observed.namespace, "--overwrite", annotation),
        "The members that differ from it discard their data",
    )


def _discard_lost(spec: ClusterSpec, observed: Observed) -> Remedy | None:
    """Returns the remedy for members that can never be compared again, or None if there are none."""
    unnamed = (entry for entry in observed.current_members if entry.member_id not in spec.replace_members)
    lost = [e.number for e in unnamed if e.number not in observed.nodes and observed.obstacle(e.number)]
    if not lost or observed.configuration is None:
        return None
    return replace(
        replace_members(spec, observed, lost),
        instruction=f"If the running members' keys are correct, replace {member_names(observed, lost)}",
        data_loss="Data that only a replaced member holds is lost",
    )
