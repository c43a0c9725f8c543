"""Accidental deletions in the simulated world, with the garbage collector, inspection pods and admission policy."""

from __future__ import annotations

import json
import re
from dataclasses import replace
from typing import TYPE_CHECKING

from raftkv_operator.api.deletion_protection import ENABLED, LABEL, protection_label
from raftkv_operator.api.types import Object, hex_id
from raftkv_operator.observe.disks import CONTAINER
from raftkv_operator.observe.interfaces import CLAIMS, CLUSTERS, NODES, PERSISTENT_VOLUMES, PODS, KubeError

from tests.support.operator.rules import NAME, ViolationError

if TYPE_CHECKING:
    from tests.support.operator.world import World

INSPECTIONS = replace(PODS, plural="inspections")
"""Inspection pods are stored separately, because the model takes every object of ``PODS`` for a member."""


class Deletions:
    """The parts of Kubernetes that matter when a user deletes the wrong object."""

    def __init__(self, world: World) -> None:
        self._world = world
        self.has_policy = False
        """Whether the admission policy for deletion protection is installed."""
        self.unreadable: set[str] = set()
        """Names of the claims whose inspection fails."""
        self.mount_errors: dict[str, str] = {}
        """The kubelet's error for each claim that cannot be mounted read-only, by name."""
        self.released: dict[str, Object] = {}
        """The deleted claims whose volumes were retained, by name."""
        self._buffer_hosts: dict[str, str] = {}

    def admit(self, body: Object) -> None:
        """Rejects the deletion of a protected object."""
        if self.has_policy and protection_label(body) == ENABLED:
            raise KubeError(403, "Forbidden", f"first set the label {LABEL}=disabled")

    def delete_with_orphans(self) -> None:
        """``kubectl delete --cascade=orphan``, before the garbage collector acts."""
        self._world.cluster["metadata"]["finalizers"].append("orphan")
        self._world.delete_cluster()

    def orphan_dependents(self) -> None:
        """Removes the owner references and then the finalizer, as the garbage collector does."""
        metadata = self._world.cluster["metadata"]
        for body in self._world.objects.values():
            owners = body["metadata"].get("ownerReferences", [])
            if (others := [owner for owner in owners if owner["uid"] != metadata["uid"]]) != owners:
                body["metadata"]["ownerReferences"] = others
                self._world.touch(body)
        metadata["finalizers"].remove("orphan")

    def reapply(self) -> None:
        """Completes the deletion of the custom resource, and applies the same manifest."""
        self._world.apply(self._world.objects.pop((CLUSTERS.plural, NAME))["spec"])

    def delete_namespace(self, drained: int = 99) -> Object:
        """Deletes all but the volumes, and returns the spec. The first ``drained`` members shut down cleanly."""
        world, spec = self._world, self._world.cluster["spec"]
        self.released = {c["metadata"]["name"]: c for c in world.of(CLAIMS) if c["spec"].get("volumeName")}
        self._buffer_hosts |= {disk.uuid: disk.ring for disk in world.disks.values() if disk.ring}
        for index, pod in enumerate(world.of(PODS)):
            world.end_pod(pod, clean=index < drained)
        for key in [key for key in world.objects if key[0] not in (NODES.plural, PERSISTENT_VOLUMES.plural)]:
            del world.objects[key]
        return spec

    def recreate_claims(self, *names: str) -> None:
        """Binds the named retained volumes, or all, to claims without labels and annotations."""
        world = self._world
        for name in names or list(self.released):
            old = self.released.pop(name)
            new = world.store(CLAIMS, {**old, "metadata": {"name": name, "labels": {}}})
            before, after = old["metadata"]["uid"], new["metadata"]["uid"]
            for by_claim in (world.disks, world.refusals):
                if before in by_claim:
                    by_claim[after] = by_claim.pop(before)
            for disk in world.disks.values():
                if disk.dirty_on == f"claim {before}":
                    disk.dirty_on = f"claim {after}"

    def confirm_adoption(self) -> bool:
        """Sets the value that the status proposes, as a user would. Returns whether it proposes one."""
        proposed = re.search(r"Adopt [0-9a-f]{16}", self._world.status.get("message", ""))
        if proposed is not None:
            self._world.apply({**self._world.cluster["spec"], "bootstrap": {"identity": proposed[0]}})
        return proposed is not None

    def run_inspections(self) -> None:
        """Completes each inspection pod whose volume is reachable."""
        world = self._world
        for pod in world.of(INSPECTIONS):
            source = pod["spec"]["volumes"][-1]["persistentVolumeClaim"]
            if not source.get("readOnly") or "fsGroup" in pod["spec"]["securityContext"]:
                raise ViolationError("M3: an inspection may modify the disk")
            claim = world.get(CLAIMS, source["claimName"])
            if "status" in pod or claim is None or world.local_host(claim) in world.dead_hosts:
                continue
            if error := self.mount_errors.get(source["claimName"]):
                world.warnings[pod["metadata"]["uid"]] = [{"metadata": {}, "reason": "FailedMount", "message": error}]
                continue
            result = {"exitCode": 0, "message": json.dumps(self._report(claim))}
            if source["claimName"] in self.unreadable:
                result = {"exitCode": 1, "message": "raftkv identity: [Errno 5] Input/output error"}
            pod["status"] = {"containerStatuses": [{"name": CONTAINER, "state": {"terminated": result}}]}

    def _report(self, claim: Object) -> Object:
        disk = self._world.disks.get(claim["metadata"]["uid"])
        if disk is None or disk.identity is None:
            return {"state": "empty"}
        return {
            "state": "member",
            "number": disk.identity.number,
            "cluster_id": hex_id(disk.identity.cluster_id),
            "member_id": hex_id(disk.identity.member_id),
            "disk_uuid": disk.uuid,
            "host": disk.ring or self._buffer_hosts.get(disk.uuid, ""),
            "log_buffer": "undrained" if disk.ring else "drained",
            "oldest_release": self._world.oldest_release(disk.identity.cluster_id),
        }
