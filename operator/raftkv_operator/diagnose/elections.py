"""Explains a missing leader although enough voters respond to elect one. A forced recovery is no remedy then (J23)."""

from __future__ import annotations

from collections.abc import Collection
from typing import Final

from raftkv_operator.api.remedy import Remedy
from raftkv_operator.diagnose.finding import Finding
from raftkv_operator.diagnose.peer_links import ALLOW_PEER_TRAFFIC, blocked_between
from raftkv_operator.diagnose.remedies import member_names
from raftkv_operator.diagnose.stalled_disks import blocking_stall
from raftkv_operator.observe.admin_types import NodePhase
from raftkv_operator.observe.state import Observed

_READ_LOG: Final = Remedy("FixError", "Fix the error in that member's log")


def reported_obstacle(observed: Observed) -> Finding | None:
    """Finds the network or disk fault that a responding majority reports."""
    intact = _intact_members(observed)
    if not _is_majority(observed, intact):
        return None
    return blocked_between(observed, intact) or blocking_stall(observed)


def unexplained_failure(observed: Observed) -> Finding | None:
    """Finds a majority that is able to vote, and reports no fault."""
    able = [number for number in _intact_members(observed) if not observed.nodes[number].withholds_vote]
    if not _is_majority(observed, able):
        return None
    evidence = f"no leader is elected, although a majority of the voters responds ({member_names(observed, able)})"
    return Finding(evidence=evidence, remedy=ALLOW_PEER_TRAFFIC if len(able) > 1 else _READ_LOG)


def _intact_members(observed: Observed) -> list[int]:
    """Returns the responding members whose data does not keep them from voting."""
    found = []
    for entry in observed.current_members:
        node = observed.nodes.get(entry.number)
        if node is None or node.phase is not NodePhase.OPENED or node.member_id != entry.member_id:
            continue
        cannot_store_vote = node.paused_for_space or bool(node.integrity.missing_files)
        is_rejected = bool(observed.chosen_members) and f"{observed.name}-{entry.number}" not in observed.chosen_members
        if not (cannot_store_vote or is_rejected or observed.obstacle(entry.number)):
            found.append(entry.number)
    return found


def _is_majority(observed: Observed, numbers: Collection[int]) -> bool:
    """Returns whether these members could elect a leader, according to the newest of their logs.

    The roles in the status are outdated if the voters changed just before the outage.
    """
    nodes = [observed.nodes[number] for number in numbers]
    if not nodes:
        return False
    newest = max(nodes, key=lambda node: (node.last_term, node.last_index))
    ids = {node.member_id for node in nodes}
    voter_sets = newest.joint_voters or (newest.voters,)
    return all(len(voters & ids) > len(voters) // 2 for voters in voter_sets)
