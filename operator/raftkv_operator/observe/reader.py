"""Builds the observed state from Kubernetes objects, which may be cached or fresh, and from calls to the members."""

from __future__ import annotations

import secrets
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, replace
from datetime import datetime
from typing import Final, Literal

from raftkv_operator.api import constants
from raftkv_operator.api.conditions import find_condition
from raftkv_operator.api.crd_status import (
    ClusterStatus,
)
from raftkv_operator.api.references import invalid_references
from raftkv_operator.api.types import ClusterIdentity, Names, Object, hex_id
from raftkv_operator.api.versions import latest
from raftkv_operator.observe.admin_types import Configuration, NodePhase, NodeView
from raftkv_operator.observe.buffer_claims import BufferClaimView
from raftkv_operator.observe.disk_health import with_disk_health
from raftkv_operator.observe.exit_reports import ExitReport
from raftkv_operator.observe.interfaces import TOKEN_REJECTED, MemberError, Members
from raftkv_operator.observe.object_views import RAISE_MEMORY, ClaimView, PodView, StatefulSetView, by_number, one_line
from raftkv_operator.observe.probes import Prober
from raftkv_operator.observe.state import Observed
from raftkv_operator.observe.subjects import (
    CustomResource,
    Health,
    History,
    OwnedObjects,
)
from raftkv_operator.observe.timestamps import parse_time

FRESH_IDS: Final = 8
"""Number of random IDs supplied to each decision. The spares are used if an ID collides with one that is in use."""


@dataclass(frozen=True, slots=True)
class Objects:
    """The raw objects of one cluster."""

    cluster: Object
    sets: list[Object]
    pods: list[Object]
    claims: list[Object]

    @property
    def status(self) -> ClusterStatus:
        """The stored status of the custom resource. Empty if it has none."""
        return self.cluster.get("status") or {}


async def observe(
    objects: Objects, members: Members | None, now: datetime, owned: OwnedObjects, prober: Prober | None = None
) -> Observed:
    """Returns the observed state of one cluster.

    A member that does not respond is omitted, and the call's error is kept. ``members`` is None while the operator has
    no admin token.
    """
    raw, meta = objects.cluster, objects.cluster["metadata"]
    status = objects.status
    annotations: dict[str, str] = meta.get("annotations") or {}
    claims = by_number(ClaimView.read(o) for o in objects.claims)
    pods = by_number(PodView.read(o) for o in objects.pods)
    nodes: dict[int, NodeView] = {}
    conf: Configuration | None = None
    errors: dict[int, MemberError] = {}
    rejecting_token = frozenset(number for number, pod in pods.items() if pod.ready)
    if members is not None:
        nodes, errors = await describe_all(members, pods, Names(meta["namespace"], meta["name"]), prober or Prober())
        rejecting_token = frozenset(number for number, error in errors.items() if error.code == TOKEN_REJECTED)
        conf, leader_errors = await read_configuration(members, pods, nodes)
        errors |= leader_errors
    call_errors = {number: one_line(str(error)) for number, error in errors.items() if number not in rejecting_token}
    integrity = {number: node.integrity for number, node in nodes.items()}
    nodes = {number: node for number, node in nodes.items() if node.phase is not NodePhase.LOADING}
    observed = Observed(
        now=now,
        name=meta["name"],
        namespace=meta["namespace"],
        uid=meta["uid"],
        resource=CustomResource(
            generation=int(meta.get("generation", 1)),
            version=meta["resourceVersion"],
            has_status="status" in raw,
            invalid_references=tuple(invalid_references(raw.get("spec"))),
            deleting_since=parse_time(meta.get("deletionTimestamp")),
            orphaning="orphan" in (meta.get("finalizers") or ()),
            dispute_choice=annotations.get(constants.ANNOTATION_RESOLVE_DISPUTE, ""),
            restart_approval=annotations.get(constants.ANNOTATION_RESTART, ""),
            annotations=annotations,
        ),
        cluster_identity=read_cluster_identity(status, claims.values()),
        claims=claims,
        buffer_claims=tuple(sorted(filter(None, map(BufferClaimView.read, objects.claims)), key=lambda c: c.name)),
        sets=by_number(StatefulSetView.read(o) for o in objects.sets),
        pods=pods,
        nodes=nodes,
        configuration=conf,
        oldest_version=_oldest_version(status, claims, nodes, conf),
        fresh_ids=tuple(secrets.randbits(64) or 1 for _ in range(FRESH_IDS)),
        objects=owned,
        health=Health(integrity=integrity, rejecting_token=rejecting_token, call_errors=call_errors),
        history=_history(status),
    )
    return with_disk_health(_with_corrected_advice(observed), status)


def _with_corrected_advice(observed: Observed) -> Observed:
    """Returns ``observed`` without the advice in exit messages that the operator knows to be wrong."""
    pods = dict(observed.pods)
    lost = {number: _with_lost_buffer(pod) for number, pod in pods.items() if observed.lost_memory_buffer(number)}
    edited = {  # the limit of such a pod may not come from the spec
        number: replace(pods[number], exit_message=pods[number].exit_message.removesuffix(RAISE_MEMORY))
        for number, workload in observed.sets.items()
        if workload.edited_by and number in pods
    }
    return replace(observed, pods=pods | edited | lost) if edited or lost else observed


def _with_lost_buffer(pod: PodView) -> PodView:
    """Replaces a member's advice on bringing back its log buffer. It cannot know that the buffer ended with a pod."""
    report = ExitReport.parse(pod.exit_message)
    if not report.concerns_log_buffer:
        return pod
    return replace(pod, exit_message=f"its log buffer in memory was lost before it was drained{report.position_note}")


def read_cluster_identity(status: ClusterStatus, claims: Iterable[ClaimView]) -> ClusterIdentity | None:
    """Returns the cluster identity from the status, or None if none has been issued.

    Release 0.1.0 drops ``defaults`` and ``declined`` whenever it writes the identity. They are restored from the
    claims.
    """
    cluster_identity = ClusterIdentity.parse(status)
    if cluster_identity is None or cluster_identity.defaults:
        return cluster_identity
    own_claims = [claim for claim in claims if claim.cluster_id == cluster_identity.cluster_id and not claim.deleting]
    return replace(
        cluster_identity,
        defaults=next((claim.defaults for claim in own_claims if claim.defaults), {}),
        declined=cluster_identity.declined or next((claim.declined for claim in own_claims if claim.declined), ""),
    )


def _oldest_version(
    status: ClusterStatus,
    claims: Mapping[int, ClaimView],
    nodes: Mapping[int, NodeView],
    conf: Configuration | None,
) -> str:
    """Returns the oldest version that can still start in this cluster, or an empty string if it is unknown.

    Each member derives this version from its own log, and the leader's log is complete. If the leader has not
    responded, the values stored in the status and on the claims are also considered. The members that respond may have
    missed a rise of the feature level, and in a hibernated cluster none responds. If a cluster was deleted and is
    re-created on its old disks, only the claims remain (M3).
    """
    cluster_identity = ClusterIdentity.parse(status)
    if cluster_identity is None:
        return ""
    reported = [node for node in nodes.values() if node.cluster_id == cluster_identity.cluster_id]
    found = [node.oldest_release for node in reported]
    led = conf is not None and any(node.member_id == conf.leader_id for node in reported)
    if not led:
        found += [claim.oldest_version for claim in claims.values() if claim.cluster_id == cluster_identity.cluster_id]
        if status.get("clusterID") == hex_id(cluster_identity.cluster_id):
            found.append(status.get("oldestVersion", ""))
    return latest(found)


async def describe_all(
    members: Members, pods: Mapping[int, PodView], names: Names, prober: Prober
) -> tuple[dict[int, NodeView], dict[int, MemberError]]:
    """Queries all running members concurrently. Returns their states, and the errors of the failed calls.

    Each request carries the pods' addresses, so that restarted members find each other before DNS caches expire.
    """
    peers = {names.host(number): pod.ip for number, pod in pods.items() if pod.ip}
    answers = await prober.describe(members, pods, peers)
    errors = {n: answer for n, answer in answers.items() if isinstance(answer, MemberError)}
    return {n: answer for n, answer in answers.items() if isinstance(answer, NodeView)}, errors


async def read_configuration(
    members: Members, pods: Mapping[int, PodView], nodes: Mapping[int, NodeView]
) -> tuple[Configuration | None, dict[int, MemberError]]:
    """Reads the committed configuration from the likely leaders, in turn. Returns the errors if no call succeeds.

    The leader named by members in the highest term is tried first. Only the actual leader responds, using a
    linearizable read, so asking the wrong member yields an error and never stale data.
    """
    errors = {}
    for number in _likely_leaders(nodes.items()):
        try:
            return await members.configuration(pods[number].client_address), {}
        except MemberError as error:
            errors[number] = error
    return None, errors


def _likely_leaders(nodes: Iterable[tuple[int, NodeView]]) -> list[int]:
    known = [(number, node) for number, node in nodes if node.member_id]
    if not known:
        return []
    term = max(node.term for _, node in known)
    named = {node.leader_id for _, node in known if node.term == term and node.leader_id}
    first = [number for number, node in known if node.member_id in named]
    itself = [number for number, node in known if node.leader_id == node.member_id and number not in first]
    return first + itself


def _history(status: ClusterStatus) -> History:
    return History(
        unready_since=_unready_since(status),
        missing_since=_since(status, "missingSince"),
        removed_since=_since(status, "removedSince"),
        leaderless_since=_leaderless_since(status),
        unobserved_since=_unobserved_since(status),
        voters=frozenset(m["number"] for m in status.get("members", ()) if m.get("role") in ("Leader", "Voter")),
        recorded_term=int(status.get("term", 0)),
    )


def _unready_since(status: ClusterStatus) -> dict[int, datetime]:
    ready = {int(member["number"]) for member in status.get("members", ()) if member.get("ready")}
    return {number: since for number, since in _since(status, "notReadySince").items() if number not in ready}


def _since(
    status: ClusterStatus, name: Literal["notReadySince", "missingSince", "removedSince"]
) -> dict[int, datetime]:
    """Returns the timestamp field ``name`` of ``status.members`` by member number, for the members that have it."""
    times = ((int(member["number"]), parse_time(member.get(name))) for member in status.get("members", ()))
    return {number: since for number, since in times if since is not None}


def _leaderless_since(status: ClusterStatus) -> datetime | None:
    """Returns the time since which no leader has responded, according to the status. None if it records no such outage.

    No member is ready without a leader, so the result is never earlier than the time at which the first member became
    unready. This excludes a preceding hibernation, during which the cluster was also unavailable.
    """
    for condition in status.get("conditions", ()):
        if condition.get("type") == "Available" and condition.get("reason") in constants.REASONS_NO_LEADER:
            since = parse_time(condition.get("lastTransitionTime"))
            unready = min(_unready_since(status).values(), default=None)
            return max(since, unready) if since is not None and unready is not None else since
    return None


def _unobserved_since(status: ClusterStatus) -> datetime | None:
    available = find_condition(status, "Available")
    return parse_time(available.get("lastTransitionTime")) if available.get("status") == "Unknown" else None
