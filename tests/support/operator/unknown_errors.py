"""A world with errors of arbitrary text, at each observation and at each step of a pod's start."""

from __future__ import annotations

from functools import cache
from typing import Any

from raftkv_operator.api.types import Object
from raftkv_operator.loop import ClusterLoop
from raftkv_operator.observe.interfaces import NODES, PERSISTENT_VOLUMES, KubeError, MemberError, Resource
from raftkv_operator.observe.timestamps import format_time

from tests.support.operator.fakes import FakeKube, FakeMembers
from tests.support.operator.hosts import Disk
from tests.support.operator.world import NAME, NAMESPACE, World, sample

CALLS = ("connect", "configuration")
REQUIRED_READS = ("pods", "statefulsets", "persistentvolumeclaims", "secrets", "services", "poddisruptionbudgets")
OPTIONAL_READS = ("nodes", "persistentvolumes", "events")
START_STEPS = ("admit", "schedule", "provision", "mount", "create_container", "run")


class _Kube(FakeKube):
    def _fail(self, plural: str) -> None:
        if plural in self.world.errors:
            raise KubeError(500, "InternalError", self.world.errors[plural])
        if self.world.namespaced and plural in (NODES.plural, PERSISTENT_VOLUMES.plural):
            raise KubeError(403, "Forbidden", f"{plural} is forbidden")

    async def get(self, resource: Resource, namespace: str, name: str) -> Object | None:
        self._fail(resource.plural)
        return await super().get(resource, namespace, name)

    async def select(self, resource: Resource, namespace: str, selector: str) -> list[Object]:
        self._fail(resource.plural)
        return await super().select(resource, namespace, selector)

    async def events(self, namespace: str, uid: str) -> list[Object]:
        self._fail("events")
        return await super().events(namespace, uid)


class _Members(FakeMembers):
    def _disk(self, address: str) -> tuple[Object, Disk]:
        if "connect" in self.world.errors:
            raise MemberError("DEADLINE_EXCEEDED", self.world.errors["connect"])
        return super()._disk(address)

    async def configuration(self, address: str) -> Any:
        if "configuration" in self.world.errors:
            raise MemberError("UNKNOWN", self.world.errors["configuration"])
        return await super().configuration(address)


class ErrorWorld(World):
    """Reports each error where Kubernetes does. A failing step affects only the pods that have not started yet."""

    def __init__(self, spec: Object) -> None:
        super().__init__(spec)
        self.errors: dict[str, str] = {}
        """The error's text for each failing call, read or step. The step ``load`` lasts instead of failing."""
        self.namespaced = False
        """Whether the operator has only a namespaced Role."""
        self.kube = _Kube(self)
        self._started: set[str] = set()

    def operator(self, **options: Any) -> ClusterLoop:
        return ClusterLoop((NAMESPACE, NAME), self.kube, lambda *_: _Members(self), clock=lambda: self.now, **options)

    def tick(self, seconds: float = 1.0) -> None:
        self.forbidden = self.errors.get("admit", "")
        super().tick(seconds)

    def schedule(self, pod: Object) -> None:
        claim = self.claim_of(pod)
        if "provision" in self.errors and not claim["spec"].get("volumeName"):
            pod["status"]["conditions"] = []
            self._warn(claim, self.errors["provision"])
        else:
            super().schedule(pod)

    def _unschedulable_reason(self, pod: Object, node: Object) -> str:
        return self.errors.get("schedule") or super()._unschedulable_reason(pod, node)

    def disk_of(self, pod: Object) -> Disk | None:
        return None if self._kubelet_step(pod) else super().disk_of(pod)

    def fails_to_start(self, pod: Object) -> bool:
        return self._kubelet_step(pod) not in ("", "load") or super().fails_to_start(pod)

    def _kubelet_step(self, pod: Object) -> str:
        """Returns the step at which a scheduled pod is stuck, or an empty string."""
        if pod["metadata"]["uid"] in self._started or not pod["spec"].get("nodeName"):
            return ""
        return next((step for step in ("mount", "create_container", "run", "load") if step in self.errors), "")

    def _run_pod(self, pod: Object) -> None:
        step = self._kubelet_step(pod)
        if not step:
            super()._run_pod(pod)
            if pod["spec"].get("nodeName"):
                self._started.add(pod["metadata"]["uid"])
            return
        crash = {"terminated": {"exitCode": 1, "message": self.errors[step]}}
        container = {
            "mount": {"state": {"waiting": {"reason": "ContainerCreating"}}},
            "create_container": {"state": {"waiting": {"reason": "UnforeseenError", "message": self.errors[step]}}},
            "run": {"state": {"waiting": {"reason": "CrashLoopBackOff"}}, "lastState": crash},
            "load": {"state": {"running": {"startedAt": pod["metadata"]["creationTimestamp"]}}, "lastState": crash},
        }[step]
        pod["status"].update(conditions=[], containerStatuses=[{"name": "node", **container}])
        if step == "mount":
            self._warn(pod, self.errors[step])

    def _warn(self, body: Object, message: str) -> None:
        event = {"metadata": {}, "lastTimestamp": format_time(self.now), "reason": "Unforeseen", "message": message}
        self.warnings[body["metadata"]["uid"]] = [event]


@cache
def _running(replicas: int) -> ErrorWorld:
    world = ErrorWorld(sample(replicas))
    world.settle()
    return world


def running(replicas: int = 3) -> ErrorWorld:
    """Returns a reconciled cluster."""
    return _running(replicas).fork()
