"""Reports the replication state of a replica cluster in the status."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from raftkv_operator.api.types import ClusterSpec, Object
from raftkv_operator.observe.replication import FollowPhase, stage
from raftkv_operator.observe.state import Observed, format_time


def report(spec: ClusterSpec | None, seen: Observed, old: Mapping[str, Any]) -> Object | None:
    """Returns ``status.follow``, or None if the cluster has no replication to report."""
    before: Object | None = old.get("follow")
    if spec is None or seen.following is None or (seen.following.state is None and not seen.following.problem):
        return before if spec is None or spec.follow is not None else None
    now, state = stage(spec.follow, seen.following), seen.following.state
    if now is None or (spec.follow is None and now.word == "Done"):
        return None
    same = before is not None and before.get("phase") == now.word
    found: Object = {
        "phase": now.word,
        "message": now.text[:1].upper() + now.text[1:],
        "since": before["since"] if same and before is not None else format_time(seen.now),
    }
    if state is not None and state.phase in (FollowPhase.LOADING, FollowPhase.FOLLOWING):
        newest = max(state.source_revision, state.revision)
        found |= {"revision": state.revision, "sourceRevision": newest, "behind": newest - state.revision}
    return found


def remark(spec: ClusterSpec, seen: Observed) -> str:
    """Returns the remark about replication for the status message of a reconciled cluster. Empty if there is none."""
    now = stage(spec.follow, seen.following)
    return now.text if now is not None and now.rests and now.word != "Done" else ""


def phase(spec: ClusterSpec | None, seen: Observed) -> str:
    """Returns the cluster's phase if replication determines it, otherwise an empty string."""
    now = stage(spec.follow, seen.following) if spec is not None else None
    if now is None or now.word in ("Ignored", "Done"):
        return ""
    return "TakingOver" if now.word in ("TakingOver", "Promoting") else "Following"


def loading(seen: Observed) -> bool:
    """Returns whether the replica cluster is loading a snapshot, during which no member serves clients."""
    found = seen.following
    return found is not None and found.state is not None and found.state.phase is FollowPhase.LOADING
