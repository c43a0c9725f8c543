"""Incidents and human mistakes in the simulated world: full volumes, damage, deleted claims and edited StatefulSets."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from functools import cache
from typing import Any

from raftkv_operator.api import constants
from raftkv_operator.api.quantities import quantity
from raftkv_operator.api.types import Object
from raftkv_operator.observe.interfaces import DISRUPTION_BUDGETS, PODS, STATEFUL_SETS, KubeError

from tests.support.operator.hosts import HOSTS, Disk
from tests.support.operator.world import World, highest_level, sample

NO_SPACE = (72, 'exiting after a fatal error reason="mdb_txn_commit: No space left on device"')
NO_COPY = (constants.EXIT_CORRUPT, "raftkv node: the database is damaged, and no other member can supply revision 7")
TOO_LITTLE_MEMORY = {"limits": {"memory": "16Mi"}}
DENIAL = "admission webhook denied the request: StatefulSet has 1 replica(s) but the budget has minAvailable of 2"


class IncidentWorld(World):
    """A world in which members react to full and damaged disks as their releases do."""

    def __init__(self, spec: Object) -> None:
        super().__init__(spec)
        self.filled: dict[str, str] = {}
        """The capacity that the data has filled, by the uid of the claim."""
        self.damaged_in: dict[str, str] = {}
        """The pod in which each disk was damaged, by the uid of the claim. No later pod can load that disk."""
        self.gatekeeper = False
        """Whether writes of StatefulSets are denied while the budget has ``minAvailable``."""

    def members(self, *numbers: int) -> list[tuple[Object, Disk]]:
        """Returns the pod and disk of the given running members, or of all of them."""
        running = self.running().items()
        return [(self.pod_of(n), disk) for n, disk in running if disk.identity and (n in numbers or not numbers)]

    def fill_volumes(self, *numbers: int) -> None:
        for pod, _ in self.members(*numbers):
            self.filled[self.claim_uid(pod)] = self.claim_of(pod)["status"]["capacity"]["storage"]

    def damage_record(self, *numbers: int) -> None:
        for pod, disk in self.members(*numbers):
            disk.integrity = replace(disk.integrity, damage="the checksum of revision 7 failed")
            self.damaged_in[self.claim_uid(pod)] = pod["metadata"]["uid"]

    def damage_log(self, *numbers: int) -> None:
        for pod, disk in self.members(*numbers):
            if highest_level(pod) >= 4:
                disk.integrity = replace(disk.integrity, cannot_restart="a log segment is damaged")
                self.damaged_in[self.claim_uid(pod)] = pod["metadata"]["uid"]

    def delete_claims(self, *numbers: int) -> None:
        for pod, _ in self.members(*numbers):
            self.end_claim(self.claim_of(pod))

    def delete_pods(self, *numbers: int) -> None:
        for pod, _ in self.members(*numbers):
            self.end_pod(pod)

    def evict_pods(self, *numbers: int) -> int:
        """Evicts pods without a pause, as far as the budget allows. Returns the number of evictions."""
        evicted = 0
        for pod, _ in self.members(*numbers):
            if self.may_evict(pod):
                self.end_pod(pod)
                evicted += 1
        return evicted

    def break_webhook(self, *numbers: int) -> None:
        self.forbidden = "failed calling webhook"
        self.evict_pods(*numbers)

    def stop_hosts(self, *numbers: int) -> None:
        self.dead_hosts.update(pod["spec"]["nodeName"] for pod, _ in self.members(*numbers))

    def drain_hosts(self, *numbers: int) -> None:
        for pod, _ in self.members(*numbers):
            self.cordon(pod["spec"]["nodeName"])
        self.evict_pods(*numbers)

    def set_resources(self, *numbers: int) -> None:
        """``kubectl set resources`` with a limit that is too low."""
        for pod, _ in self.members(*numbers):
            workload = self.get(STATEFUL_SETS, pod["metadata"]["name"].removesuffix("-0"))
            workload["spec"]["template"]["spec"]["containers"][0]["resources"] = TOO_LITTLE_MEMORY
            fields = {"f:spec": {"f:template": {"f:spec": {"f:containers": {}}}}}
            workload["metadata"]["managedFields"] = [{"manager": "kubectl-set", "fieldsV1": fields}]
            self.touch(workload)

    def edit_annotation(self, *_: int) -> None:
        self.apply({**self.cluster["spec"], "pod": {"annotations": {"edit": str(self.next())}}})

    def side_effect(self, words: str, run: Callable[[], Any]) -> Any:
        writes_set = words.startswith(("create StatefulSet", "replace StatefulSet"))
        if self.gatekeeper and writes_set and any("minAvailable" in b["spec"] for b in self.of(DISRUPTION_BUDGETS)):
            raise KubeError(403, "Forbidden", DENIAL)
        return super().side_effect(words, run)

    def _run_stateful_set(self, workload: Object) -> None:
        super()._run_stateful_set(workload)
        pod = self.get(PODS, f"{workload['metadata']['name']}-0")
        if pod is None or (uid := self.claim_uid(pod)) not in self.disks:
            return
        self.out_of_memory.discard(uid)
        if pod["spec"]["containers"][0]["resources"] == TOO_LITTLE_MEMORY:
            self.out_of_memory.add(uid)
        self._react_to_space(pod, uid)
        self._react_to_damage(pod, uid)

    def _react_to_space(self, pod: Object, uid: str) -> None:
        capacity = self.claim_of(pod).get("status", {}).get("capacity", {}).get("storage", "0")
        full = uid in self.filled and quantity(capacity) <= quantity(self.filled[uid])
        self.disks[uid].volume_full = full
        if full and highest_level(pod) < 4:
            self.refusals.setdefault(uid, NO_SPACE)
        elif self.refusals.get(uid) == NO_SPACE:
            del self.refusals[uid]

    def _react_to_damage(self, pod: Object, uid: str) -> None:
        disk = self.disks[uid]
        if disk.integrity.damage and disk.identity and uid not in self.refusals:
            if self.good_copies(self.clusters[disk.identity.cluster_id]):
                self.heal(disk)
            else:
                disk.integrity = replace(disk.integrity, repair_error="no reachable member has an intact copy")
        if (disk.integrity.damage or disk.integrity.cannot_restart) and self.damaged_in[uid] != pod["metadata"]["uid"]:
            self.refusals[uid] = NO_COPY

    def heal(self, disk: Disk) -> None:
        disk.integrity = replace(disk.integrity, damage="", repair_error="")


@cache
def _running(replicas: int, version: str) -> IncidentWorld:
    world = IncidentWorld({**sample(replicas), "version": version})
    world.local_disks = True
    world.keep_hosts(*HOSTS[:replicas])
    world.settle()
    return world


def running(replicas: int = 3, version: str = "0.5.0", *, expandable: bool = True) -> IncidentWorld:
    """Returns a reconciled cluster on local disks, without a spare host."""
    world = _running(replicas, version).fork()
    world.fixed_classes = set() if expandable else {"standard"}
    return world
