"""Storage drivers for the simulated world, and a user who follows the remedies for volumes.

The drivers report a resize as the CSI external-resizer and the kubelet do. Every claim also has the condition
``Unused`` of Kubernetes 1.37.

=================== =====================================================================================
driver              a volume grows
=================== =====================================================================================
``online``          at once
``absent``          never, and nothing reports a resize
``failing``         never, and the claim reports ``DRIVER_ERROR``
``on-mount``        when a new pod mounts it
``detached``        when no pod has used it for ``detach_time``, and a new pod then mounts it
=================== =====================================================================================
"""

from __future__ import annotations

import re
import shlex
from collections.abc import Callable
from datetime import datetime, timedelta
from functools import cache

from raftkv_operator.api.quantities import quantity
from raftkv_operator.api.types import Object
from raftkv_operator.kubectl import edits
from raftkv_operator.observe.interfaces import CLAIMS, PODS
from raftkv_operator.observe.timestamps import format_time

from tests.support.operator.advised_user import MAX_PASSES, AdvisedUser
from tests.support.operator.hosts import HOSTS
from tests.support.operator.incidents import IncidentWorld
from tests.support.operator.world import NAME, NAMESPACE, sample

UNUSED = {"type": "Unused", "status": "False", "reason": "PodUsingPVC", "message": "A pod is currently using this PVC"}
DRIVER_ERROR = "rpc error: code = Internal desc = the pool is degraded"
IN_USE_ERROR = "rpc error: code = FailedPrecondition desc = volume is published on a node"
AWAITS_POD = "Waiting for user to (re-)start a pod to finish file system resize of volume on node."
FINALIZER = "example.com/snapshot-in-progress"


class VolumeWorld(IncidentWorld):
    """A world whose storage driver may need time, a restart or a repair to expand a volume."""

    def __init__(self, spec: Object) -> None:
        super().__init__(spec)
        self.driver = "online"
        self.detach_time = timedelta(0)
        self.has_error_conditions = True
        """Whether a failed resize sets a condition. Before Kubernetes 1.32, only an Event reports it."""
        self.static_capacity = ""
        """If set, the capacity of every newly bound volume, whatever its claim requests."""
        self.holds_claims = False
        """Whether a finalizer keeps deleted claims."""
        self._unused_since: dict[str, datetime] = {}
        self._mounted_by: dict[str, str] = {}
        """For each volume whose file system has yet to grow, the UID of the pod that had mounted it before."""

    def autoresize(self, size: str, *numbers: int) -> None:
        """Enlarges claims without the operator."""
        for claim in self.of(CLAIMS):
            if not numbers or int(claim["metadata"]["name"].rpartition("-")[2]) in numbers:
                claim["spec"]["resources"]["requests"]["storage"] = size
                self.expand(claim, size)
                self.touch(claim)

    def expand(self, claim: Object, size: str) -> None:
        if self.driver == "online":
            super().expand(claim, size)

    def end_claim(self, claim: Object) -> None:
        if self.holds_claims:
            claim["metadata"].update(finalizers=[FINALIZER], deletionTimestamp=format_time(self.now))
        else:
            super().end_claim(claim)

    def _bind(self, claim: Object | None, host: str) -> None:
        super()._bind(claim, host)
        if claim is not None and self.static_capacity:
            claim["status"]["capacity"] = {"storage": self.static_capacity}

    def tick(self, seconds: float = 1.0) -> None:
        super().tick(seconds)
        for claim in self.of(CLAIMS):
            if claim["spec"].get("volumeName"):
                old = {item["type"]: item for item in claim["status"].get("conditions", ())}
                started = {"status": "True", "lastTransitionTime": format_time(self.now)}
                new = [old.get(kind) or {"type": kind, **started, **rest} for kind, rest in self._resize(claim).items()]
                claim["status"]["conditions"] = [UNUSED, *new]
        for pod in self.of(PODS):
            if self.claim_uid(pod) in self.disks:  # The kubelet resizes a file system before the member starts.
                self._react_to_space(pod, self.claim_uid(pod))

    def _resize(self, claim: Object) -> dict[str, Object]:
        """Advances the resize of a claim, and returns its conditions."""
        uid, size = claim["metadata"]["uid"], claim["spec"]["resources"]["requests"]["storage"]
        pod = next((pod["metadata"]["uid"] for pod in self.of(PODS) if self.claim_of(pod) is claim), "")
        if pod:
            self._unused_since.pop(uid, None)
        if quantity(size) <= quantity(claim["status"]["capacity"]["storage"]) or self.driver == "absent":
            return {}
        if self.driver == "failing":
            return self._fail(uid, DRIVER_ERROR)
        if self.driver == "detached" and uid not in self._mounted_by:
            is_detached = not pod and self.now - self._unused_since.setdefault(uid, self.now) >= self.detach_time
            if not is_detached:
                return self._fail(uid, IN_USE_ERROR)
        if self.driver != "online" and pod in ("", self._mounted_by.setdefault(uid, pod)):
            return {"FileSystemResizePending": {"message": AWAITS_POD}}
        self._mounted_by.pop(uid, None)
        super().expand(claim, size)
        return {}

    def _fail(self, uid: str, error: str) -> dict[str, Object]:
        event = {"metadata": {}, "type": "Warning", "lastTimestamp": format_time(self.now)}
        self.warnings[uid] = [{**event, "reason": "VolumeResizeFailed", "message": f"resize volume failed: {error}"}]
        condition = {"ControllerResizeError": {"message": f"failed to expand pvc with {error}"}}
        return {"Resizing": {}, **(condition if self.has_error_conditions else {})}


class VolumeUser(AdvisedUser):
    """Follows the remedies for volumes. Where a remedy has two ways, ``edits_storage`` selects one."""

    world: VolumeWorld

    def __init__(self, world: VolumeWorld, *, edits_storage: bool = False) -> None:
        super().__init__(world)
        self.edits_storage = edits_storage
        """Whether the user can change storage classes and repair the driver."""
        self.commands: list[str] = []
        """The commands of the plugin that the user has run."""

    def wait(self, minutes: int) -> None:
        """Runs the operator for some minutes without acting."""
        self.watch(12)
        for _ in range(minutes):
            self.world.tick(50)
            self.watch(1)

    def watch_until(self, condition: Callable[[], bool]) -> None:
        """Runs the operator without acting, until a condition holds."""
        for _ in range(MAX_PASSES):
            if condition():
                return
            self.world.step(self.loop)
        raise AssertionError(self.world.status["message"])

    def _follow(self, remedy: Object) -> None:
        world, instruction = self.world, remedy["instruction"]
        if self.edits_storage and (
            named := re.search(r'allowVolumeExpansion: true in storage class "(.*?)"', instruction)
        ):
            self.steps.append("allow expansion")
            world.fixed_classes.remove(named[1])
            self.watch(12)
        elif self.edits_storage and "driver" in instruction and world.driver in ("absent", "failing"):
            self.steps.append("repair driver")
            world.driver = "online"
        else:
            super()._follow(remedy)

    def run(self, command: str) -> None:
        world = self.world
        match shlex.split(command.replace(f" -n {NAMESPACE}", "")):
            case ["kubectl", "raftkv", "restart", name] if name == NAME:
                self.commands.append("restart")
                self.patch(edits.restart(world.cluster, world.now).patch["spec"])
            case ["kubectl", "raftkv", "hibernate", name] if name == NAME:
                self.commands.append("hibernate")
                self.patch(edits.hibernate(world.cluster).patch["spec"])
                self.watch_until(lambda: all(map(_is_resized, world.of(CLAIMS))))
                self.patch(edits.wake(world.cluster).patch["spec"])
            case ["kubectl", "describe", "pvc", name]:
                assert world.get(CLAIMS, name)["metadata"]["finalizers"] == [FINALIZER]
                world.holds_claims = False
                world.end_claim(world.get(CLAIMS, name))
            case _:
                super().run(command)

    def _fix_storage(self, remedy: Object) -> None:
        world, instruction = self.world, remedy["instruction"]
        assert "volumeBindingMode: WaitForFirstConsumer" in instruction, world.status["message"]
        if self.edits_storage:
            world.waiting_classes.add(re.search(r'storage class "(.*?)"', instruction)[1])
            world.end_claim(world.get(CLAIMS, re.search(r"unused claim ([\w-]+)", instruction)[1]))
            return
        world.waiting_classes.add("waiting")
        change: object = "waiting"
        for field in reversed(re.search(r"spec\.([\w.]+\.storageClassName)", instruction)[1].split(".")):
            change = {field: change}
        self.patch(change)


def _is_resized(claim: Object) -> bool:
    return all(condition["type"] != "Resizing" for condition in claim["status"]["conditions"])


@cache
def _running(replicas: int, hosts: int, static_capacity: str) -> VolumeWorld:
    spec = sample(replicas)
    world = VolumeWorld({**spec, "storage": {**spec["storage"], "size": "6Gi"}})
    world.local_disks, world.static_capacity = True, static_capacity
    world.keep_hosts(*HOSTS[:hosts])
    world.settle()
    return world


def running(replicas: int = 3, *, spare_hosts: int = 0, static_capacity: str = "") -> VolumeWorld:
    """Returns a reconciled cluster whose claims request 6Gi of local disk."""
    return _running(replicas, replicas + spare_hosts, static_capacity).fork()
