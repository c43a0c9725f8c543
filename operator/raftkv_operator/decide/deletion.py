"""A cluster goes: the same loop, driven by the finalizer, one side effect at a time.

Retention policy Retain keeps claims and rings as they are: each node shuts down cleanly, so that its ring is drained.
Delete lets every node that can be reached wipe its ring and disk first (``Retire`` with ``cluster_deleted``: a deletion
timestamp cannot be taken back, so no removal needs to be committed, and a cluster without a quorum can be deleted too),
then deletes the claims. What was corrupt is kept whatever the policy says, and so is a claim that carries no identity,
unless it is known to be empty. Credentials stay as long as a claim does (``secret_owners``).
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from datetime import timedelta
from typing import Final

from raftkv_operator.api.types import ClusterSpec, Names
from raftkv_operator.decide import secret_owners
from raftkv_operator.decide.actions import (
    Answer,
    Decision,
    DeleteClaim,
    DeleteShared,
    DeleteStatefulSet,
    Retire,
    Wait,
)
from raftkv_operator.decide.choice import first
from raftkv_operator.observe.views import NodePhase, Observed, Retirement, StatefulSetView

WIPE_PATIENCE: Final = timedelta(seconds=30)
"""So long after the deletion a node that does not answer is waited for; then it goes without wiping its ring."""
STOP_PATIENCE: Final = timedelta(minutes=3)
"""A pod that is still there then is on a host that does not answer: nobody but a person knows whether it runs."""


def decide_deletion(spec: ClusterSpec, seen: Observed) -> Decision:
    """The next step of taking a cluster away; ``Rest`` when nothing is left but what the retention policy keeps."""
    return first(seen, _steps(spec, seen))


def _steps(spec: ClusterSpec, seen: Observed) -> Iterator[Answer]:
    """All steps that can be taken now: each stage begins when the one before has left nothing to do."""
    names = Names(seen.namespace, seen.name)
    destroy = spec.when_deleted == "Delete"
    ours = {n: s for n, s in sorted(seen.sets.items()) if s.owner_uid == seen.uid}
    stages = (
        _wipe(names, seen, set(ours)) if destroy else (),
        _stop(names, seen, ours),
        _delete_claims(names, seen, destroy=destroy),
        secret_owners.release(seen) if seen.latch is not None else (),
        (DeleteShared(key) for key in seen.shared),
    )
    for stage in stages:
        steps = list(stage)
        yield from steps
        if steps:
            return


def _wipe(names: Names, seen: Observed, numbers: set[int]) -> Iterator[Answer]:
    """Asks all nodes that answer, and waits for those that are at it."""
    latch, since = seen.latch, seen.deleting_since
    if latch is None or since is None:
        return
    for entry in sorted(latch.members, key=lambda e: e.number):
        number, name = entry.number, names.member(entry.number)
        workload, pod, node = seen.sets.get(number), seen.pods.get(number), seen.nodes.get(number)
        if not entry.bound or entry.condemned or number not in numbers or workload is None or workload.deleting:
            continue
        if node is not None and node.phase in (NodePhase.WAITING, NodePhase.RETIRED):
            continue
        if workload.replicas == 0 or seen.now - since > WIPE_PATIENCE:
            continue
        same = node is not None and (node.member_id, node.disk_uuid) == (entry.member_id, entry.disk_uuid)
        if same and pod is not None and pod.ip:
            ground = Retirement(latch.cluster_id, entry.member_id, entry.disk_uuid, cluster_deleted=True)
            yield Retire(number, name, pod.client_address, ground)
        else:
            yield Wait("Retire", f"waiting for {name} to wipe its disk and log buffer", name)


def _stop(names: Names, seen: Observed, ours: Mapping[int, StatefulSetView]) -> Iterator[Answer]:
    for number, workload in ours.items():
        if not workload.deleting:
            yield DeleteStatefulSet(number, names.member(number), workload.name, workload.uid)
    late = seen.deleting_since is not None and seen.now - seen.deleting_since > STOP_PATIENCE
    for number in sorted({*ours, *seen.pods}):
        words = f"waiting for {names.member(number)} to stop"
        if late and number in seen.pods:
            words += (
                f"; if its host is switched off for good: kubectl delete pod {names.pod(number)} "
                f"--namespace {names.namespace} --force"
            )
        yield Wait("Stop", words, names.member(number))


def _delete_claims(names: Names, seen: Observed, *, destroy: bool) -> Iterator[Answer]:
    latch = seen.latch
    for number, claim in sorted(seen.claims.items()):
        if latch is None:
            continue
        entry = latch.member(number)
        empty = claim.unused_by(seen.uid) and (destroy or entry is None or not entry.bound)
        unwanted = destroy and claim.cluster_id == latch.cluster_id
        kept = entry is not None and entry.condemned == "Corrupt"
        if kept or not (empty or unwanted):
            continue
        if claim.deleting:
            yield Wait("DeleteClaim", f"waiting for the disk of {names.member(number)} to be deleted")
        else:
            yield DeleteClaim(number, names.member(number), claim.name, claim.uid)
