"""``status.members[].defragmentation``, and the Events for its changes."""

from __future__ import annotations

from collections.abc import Iterator

from raftkv_operator.api.crd_status import ClusterStatus, MemberDefragmentationStatus
from raftkv_operator.observe.admin_types import NodeView
from raftkv_operator.observe.timestamps import format_time


def report(node: NodeView | None, before: MemberDefragmentationStatus) -> MemberDefragmentationStatus:
    """Returns the member's running or last defragmentation, or an empty object if it has had none.

    ``before`` is the previous report. It is kept while the member is unreachable, and if a restarted member has
    forgotten the outcome.
    """
    if node is None or node.defragmentation is None:
        return before.copy()
    state = node.defragmentation
    if state.active:
        return {"state": "Running"}
    if state.finished_at is None:
        if before.get("state") == "Running":
            return {"state": "Failed", "message": "the member restarted before it reported an outcome"}
        return before.copy()
    finished: MemberDefragmentationStatus = {"finishedAt": format_time(state.finished_at)}
    if state.error:
        return {"state": "Failed", **finished, "message": state.error}
    return {"state": "Succeeded", **finished, "reclaimedBytes": state.reclaimed_bytes}


def outcomes(status: ClusterStatus, old: ClusterStatus) -> Iterator[tuple[str, str]]:
    """Yields the reason and message of an Event for each defragmentation that has ended since ``old``."""
    before = {member["name"]: member.get("defragmentation") for member in old.get("members", ())}
    for member in status.get("members", ()):
        name, current = member["name"], member.get("defragmentation")
        if not current or current == before.get(name):
            continue
        if current["state"] == "Succeeded":
            yield "Defragmented", f"The database of {name} shrank by {current['reclaimedBytes'] >> 20} MiB"
        elif current["state"] == "Failed":
            yield "DefragmentationFailed", f"{name}: {current['message']}"
