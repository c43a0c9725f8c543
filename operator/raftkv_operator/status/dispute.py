"""Describes a dispute, and the step that ends it (J19)."""

from __future__ import annotations

from raftkv_operator.api.constants import ANNOTATION_RESOLVE_DISPUTE
from raftkv_operator.api.remedy import Remedy
from raftkv_operator.observe.state import Observed
from raftkv_operator.status.remedies import absent_members, member_names, start_members


def describe_dispute(observed: Observed) -> tuple[str, Remedy | None]:
    """Returns the state of the open dispute, and its remedy. There is none while the members make progress."""
    dispute = observed.dispute
    text, remedy = dispute.get("message", ""), None
    if not any(report.divergence or report.dispute for report in observed.integrity.values()):
        text, remedy = f"the members have not all been compared since this report: {text}", _discard_lost(observed)
    elif "id" not in dispute:
        text = f"members hold different data, and none is overwritten automatically: {text}"
        # A replacement receives the leader's data.
        instruction = "Compare their keys, move the leadership to a correct member, and then replace those that differ"
        remedy = Remedy("ChooseData", instruction, data_loss="The replaced members' data is discarded")
    elif observed.chosen_members:
        text += ". The rejected members copy the kept data, one at a time"
    else:
        text, remedy = _undecided(observed)
    absent = absent_members(observed)
    return text, start_members(observed, absent) if absent else remedy


def _undecided(observed: Observed) -> tuple[str, Remedy | None]:
    dispute, choice = observed.dispute, observed.dispute_choice
    text = dispute["message"]
    if choice in (f"{dispute['id']}/{name}" for name in dispute["members"]):
        return f"{text}. The choice {choice} takes effect when that member responds", None
    if choice:
        text += f". The choice {choice!r} has no effect, because it does not name this dispute and one of these members"
    annotation = f"{ANNOTATION_RESOLVE_DISPUTE}={dispute['id']}/MEMBER"
    return text, Remedy(
        "ChooseData",
        "Compare their keys, and name the MEMBER whose data is correct",
        ("kubectl", "annotate", "rkv", observed.name, "-n", observed.namespace, "--overwrite", annotation),
        "The members that differ from it discard their data",
    )


def _discard_lost(observed: Observed) -> Remedy | None:
    """Returns the remedy for members that can never be compared again, or None if there are none."""
    lost = [entry.number for entry in observed.current_members if observed.permanent_loss(entry.number)]
    if not lost or observed.configuration is None:
        return None
    names = member_names(observed, lost)
    instruction = f"If the running members' keys are correct, list the ID of {names} in spec.replaceMembers"
    return Remedy("ReplaceMembers", instruction, data_loss="Data that only a replaced member holds is lost")
