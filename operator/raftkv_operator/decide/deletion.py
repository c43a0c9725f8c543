"""Cluster deletion. The finalizer keeps the reconcile loop running, with one side effect per pass.

The retention policy ``Retain`` keeps the claims and log buffers. Each member shuts down cleanly, which drains its log
buffer. A crashed member whose buffer is in memory first gets time to restart (J13).

The policy ``Delete`` first has every reachable member wipe its log buffer and disk (``Retire`` with
``cluster_deleted``), and then deletes the claims. A deletion timestamp is irreversible, so no member removal needs to
be committed. A cluster without a quorum can therefore be deleted too.

``Observed.must_keep_claims`` overrides either policy. A claim without an identity is also kept, unless it is known
to be empty. Credential Secrets are kept as long as any claim exists (``secret_owners``).

``spec.deletionProtection`` implies ``Retain``, because a deletion can bypass admission. A deletion with
``--cascade=orphan`` changes nothing. The garbage collector removes its finalizer only after the owner references, so
either the finalizer or an object without a controller is always observed.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from datetime import timedelta
from typing import Final

from raftkv_operator.api.types import ClusterSpec, Names
from raftkv_operator.decide.actions.admin import Retire
from raftkv_operator.decide.actions.objects import DeleteClaim, DeleteShared, DeleteStatefulSet
from raftkv_operator.decide.cluster_view import ClusterView
from raftkv_operator.decide.decisions import Decision, Rest, RuleResult, Wait
from raftkv_operator.decide.deletion_protection import label_changes, retention_changes
from raftkv_operator.decide.membership.stop_safety import RESTART_TIMEOUT, holds_volatile_entries
from raftkv_operator.decide.security import secret_owners
from raftkv_operator.decide.selection import select_decision
from raftkv_operator.decide.storage import buffer_claims
from raftkv_operator.observe.admin_types import NodePhase, Retirement
from raftkv_operator.observe.object_views import StatefulSetView
from raftkv_operator.observe.state import Observed

WIPE_TIMEOUT: Final = timedelta(seconds=30)
"""Maximum time after the deletion to wait for members to wipe themselves. They are then stopped without wiping."""
STOP_TIMEOUT: Final = timedelta(minutes=3)
"""Time after the deletion at which a remaining pod is assumed to be on an unresponsive host.

Only a user can determine whether such a pod is still running.
"""


def decide_deletion(spec: ClusterSpec, observed: Observed) -> Decision:
    """Returns the next step in deleting a cluster.

    Returns ``Rest`` when only the objects that the retention policy keeps are left.
    """
    if observed.resource.orphaning or observed.objects.orphans:
        return Rest()
    return select_decision(observed, _steps(spec, observed))


def _steps(spec: ClusterSpec, observed: Observed) -> Iterator[RuleResult]:
    """Yields the steps of the first unfinished stage. A stage starts only when the previous stage has no steps left."""
    names = Names(observed.namespace, observed.name)
    destroy = spec.deletes_data
    ours = {n: s for n, s in sorted(observed.sets.items()) if s.owner_uid == observed.uid}
    stages = (
        () if destroy else retention_changes(spec, observed),
        () if spec.deletion_protection else label_changes(spec, observed),
        _wipe(names, observed, set(ours)) if destroy else (),
        _stop(names, observed, ours, set() if destroy else _awaiting_restart(spec, observed)),
        _delete_claims(names, observed, destroy=destroy),
        secret_owners.release(observed) if observed.cluster_identity is not None else (),
        (DeleteShared(key) for key in observed.objects.shared if key not in observed.objects.terminating),
        (Wait("DeleteShared", f"waiting for the finalizers of {key}") for key in observed.objects.terminating),
    )
    for stage in stages:
        steps = list(stage)
        yield from steps
        if steps:
            return


def _wipe(names: Names, observed: Observed, numbers: set[int]) -> Iterator[RuleResult]:
    """Yields ``Retire`` for each reachable member, and a wait for each other member that has not wiped itself yet."""
    cluster_identity, since = observed.cluster_identity, observed.resource.deleting_since
    if cluster_identity is None or since is None:
        return
    for entry in sorted(cluster_identity.members, key=lambda e: e.number):
        number, name = entry.number, names.member(entry.number)
        workload, pod, node = observed.sets.get(number), observed.pods.get(number), observed.nodes.get(number)
        if (
            not entry.bound
            or entry.replacement_reason
            or number not in numbers
            or workload is None
            or workload.deleting
        ):
            continue
        if node is not None and node.phase in (NodePhase.WAITING, NodePhase.RETIRED):
            continue
        if workload.replicas == 0 or observed.now - since > WIPE_TIMEOUT:
            continue
        same = node is not None and (node.member_id, node.disk_uuid) == (entry.member_id, entry.disk_uuid)
        if same and pod is not None and pod.ip:
            retirement = Retirement(cluster_identity.cluster_id, entry.member_id, entry.disk_uuid, cluster_deleted=True)
            yield Retire(number, name, pod.client_address, retirement)
        elif not observed.permanent_loss(number):
            yield Wait("Retire", f"waiting for {name} to wipe its disk and log buffer", name)


def _awaiting_restart(spec: ClusterSpec, observed: Observed) -> set[int]:
    """Returns the numbers of crashed members that may still restart and drain their log buffers in memory (J13)."""
    cluster_identity, since = observed.cluster_identity, observed.resource.deleting_since
    if cluster_identity is None or since is None or observed.now - since > RESTART_TIMEOUT:
        return set()
    view = ClusterView(spec, observed, cluster_identity)
    return {member.number for member in view.unmarked if holds_volatile_entries(view, member)}


def _stop(
    names: Names, observed: Observed, ours: Mapping[int, StatefulSetView], awaiting_restart: set[int]
) -> Iterator[RuleResult]:
    for number, workload in ours.items():
        name = names.member(number)
        if workload.deleting:
            continue
        if number in awaiting_restart:
            yield Wait("Stop", f"waiting for {name} to restart and drain its log buffer in memory", name)
        else:
            yield DeleteStatefulSet(number, name, workload.name, workload.uid)
    late = (
        observed.resource.deleting_since is not None and observed.now - observed.resource.deleting_since > STOP_TIMEOUT
    )
    for number in sorted({*ours, *observed.pods}):
        message = f"waiting for {names.member(number)} to stop"
        if late and number in observed.pods:
            message += (
                ". A forced deletion can lose the writes in its log buffer"
                f". If its host is permanently powered off, run: kubectl delete pod {names.pod(number)} --namespace "
                f"{names.namespace} --force"
            )
        yield Wait("Stop", message, names.member(number))


def _delete_claims(names: Names, observed: Observed, *, destroy: bool) -> Iterator[RuleResult]:
    cluster_identity = observed.cluster_identity
    for number, claim in sorted(observed.claims.items()):
        if cluster_identity is None:
            continue
        entry = cluster_identity.member(number)
        empty = claim.unused_by(observed.uid) and (destroy or entry is None or not entry.bound)
        unwanted = destroy and claim.cluster_id == cluster_identity.cluster_id
        if observed.must_keep_claims(number) or not (empty or unwanted):
            continue
        yield from buffer_claims.deletions(observed, number)
        if claim.deleting:
            yield Wait("DeleteClaim", f"waiting for the claim of {names.member(number)} to be deleted")
        else:
            yield DeleteClaim(number, names.member(number), claim.name, claim.uid)
    for number in buffer_claims.without_disk(observed) if destroy else ():
        yield from buffer_claims.deletions(observed, number)
