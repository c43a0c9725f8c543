"""Finds members that respond to the operator but cannot connect to each other (J23)."""

from __future__ import annotations

from collections.abc import Collection
from typing import Final, NamedTuple

from raftkv_operator.api import constants
from raftkv_operator.api.remedy import Remedy
from raftkv_operator.diagnose.finding import Finding
from raftkv_operator.diagnose.members import LISTEN_TIME
from raftkv_operator.observe.object_views import one_line
from raftkv_operator.observe.state import Observed

ALLOW_PEER_TRAFFIC: Final = Remedy(
    "AllowTraffic",
    f"Check that network policies, firewalls and DNS let the members reach each other on port {constants.PEER_PORT}",
)
_FIX_CERTIFICATES: Final = Remedy("FixError", "Correct the peer certificates (docs/troubleshoot.md#certificates)")


class _FailedLink(NamedTuple):
    source: int
    target: int
    error: str


def blocked_between(observed: Observed, numbers: Collection[int]) -> Finding | None:
    """Finds failing connections that have both ends among the members with these numbers."""
    links = [link for link in _failed_links(observed) if link.source in numbers and link.target in numbers]
    return _describe(observed, links)


def blocked_from_leader(observed: Observed) -> Finding | None:
    """Finds failing connections that keep a member from the leader. A connection in one direction is sufficient."""
    conf, links = observed.configuration, _failed_links(observed)
    if conf is None:
        return _describe(observed, links)
    silent = {m.number for m in conf.members if not m.recent_active and m.member_id != conf.leader_id}
    return _describe(observed, [link for link in links if link.source in silent or link.target in silent])


def _failed_links(observed: Observed) -> list[_FailedLink]:
    """Returns the failing connections to members that are known to listen. A stopped member is no network fault."""
    listening = {e.member_id: e.number for e in observed.current_members if _listens(observed, e.number, e.member_id)}
    links = []
    for number in sorted(listening.values()):
        for member_id, error in observed.nodes[number].dial_errors:
            if member_id in listening:
                links.append(_FailedLink(number, listening[member_id], error))
    return links


def _listens(observed: Observed, number: int, member_id: int) -> bool:
    """Returns whether a member responds, and has run for so long that an error cannot predate its start."""
    node, pod = observed.nodes.get(number), observed.pods.get(number)
    if node is None or node.member_id != member_id:
        return False
    if pod is None or pod.deleting or pod.started is None:
        return False
    return observed.now - pod.started >= LISTEN_TIME


def _describe(observed: Observed, links: list[_FailedLink]) -> Finding | None:
    if not links:
        return None
    source, target, error = min(links)
    evidence = f"{observed.name}-{source} cannot connect to {observed.name}-{target}: {one_line(error)}"
    if len(links) > 1:
        evidence += f" ({len(links)} connections between members fail)"
    is_tls_error = " tls: " in error or " x509: " in error
    return Finding(evidence=evidence, remedy=_FIX_CERTIFICATES if is_tls_error else ALLOW_PEER_TRAFFIC)
