"""The lifecycle of one pod on its node.

The worker mounts the volumes, allocates an address, and runs the init containers in sequence. Init containers with
``restartPolicy: Always`` keep running as sidecars. It then runs all regular containers concurrently.

When the pod is deleted, the worker stops every container within the grace period, writes the final status, and removes
the Pod object. The removal signals that none of the pod's processes is still running. A single task per pod writes the
status from the latest state, so status writes cannot be reordered.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import os
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Literal

import yaml

from raftkv_playground import client as api
from raftkv_playground.client import ApiClient, ApiError, Backoff
from raftkv_playground.events import EventRecorder
from raftkv_playground.janitor import MARKER
from raftkv_playground.kubelet.addresses import AddressPool
from raftkv_playground.kubelet.container import DEFAULT_TERMINATION_PATH, Container, Settings
from raftkv_playground.kubelet.images import Image
from raftkv_playground.kubelet.logs import LOG_INDEX_SECONDS, LogManager
from raftkv_playground.kubelet.plan import (
    PodContext,
    ProcessPlan,
    Sources,
    needed_sources,
    plan_container,
    source_data,
)
from raftkv_playground.kubelet.resolve import Resolver
from raftkv_playground.kubelet.status import ContainerState, PodState, build_status
from raftkv_playground.kubelet.volumes import MountError, VolumeMounter
from raftkv_playground.objects import Object, deleting, now, pod_finished, pod_ready, status_of, uid_of

log = logging.getLogger(__name__)

MOUNT_RETRY_SECONDS = 1.0
REFRESH_SECONDS = 20.0
"""Interval between updates of the ConfigMap, Secret and projected volumes of running pods."""
DEFAULT_GRACE_SECONDS = 30.0
FORCED_GRACE_SECONDS = 2.0
"""Grace period for a pod whose object was already removed from the API."""
TOKEN_SECONDS = 30 * 24 * 3600
SERVICE_ACCOUNT_PATH = "/var/run/secrets/kubernetes.io/serviceaccount"
LOST_EXIT_CODE = 137
INHERITED_VARIABLES = ("PYTHONPATH", "PLAYGROUND_DISK_STALL")
"""Environment variables that pods inherit: the Python module path and the flag file for simulated disk stalls."""
PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"


@dataclass(slots=True)
class NodeServices:
    """The clients, helpers and settings that all pods of one node share."""

    client: ApiClient
    events: EventRecorder
    mounter: VolumeMounter
    addresses: AddressPool
    resolver: Resolver
    images: Mapping[str, Image]
    settings: Settings
    node: str
    host_ip: str
    pods_dir: Path
    registries: Path
    ca_certificate: str
    allocatable: Mapping[str, str]
    marker: str


class PodWorker:
    """Manages one pod. ``run`` drives its lifecycle, and ``update`` receives changes to the Pod object."""

    def __init__(self, kubelet: NodeServices, pod: Object) -> None:
        self.kubelet = kubelet
        self.pod = {"apiVersion": "v1", "kind": "Pod", **pod}
        metadata = pod["metadata"]
        self.uid = uid_of(pod)
        self.namespace, self.name = str(metadata["namespace"]), str(metadata["name"])
        self.label = f"{self.name}_{self.namespace}({self.uid})"
        self.directory = kubelet.pods_dir / self.uid
        self.logs = LogManager(self.directory / "logs")
        self.state = PodState(
            init=[_initial_state(container) for container in pod["spec"].get("initContainers") or []],
            containers=[_initial_state(container) for container in pod["spec"]["containers"]],
        )
        self._volumes: dict[str, str] = {}
        self._running: list[Container] = []
        self._sidecars: list[Container] = []
        self._sidecar_tasks: list[asyncio.Task[None]] = []
        self._dirty = asyncio.Event()
        self._written: Object | None = None
        self._stop = asyncio.Event()
        self._gone = asyncio.Event()

    # -- interface for containers and the kubelet

    @property
    def grace_seconds(self) -> float:
        seconds = self.pod["spec"].get("terminationGracePeriodSeconds")
        return DEFAULT_GRACE_SECONDS if seconds is None else float(seconds)

    def event(self, type: Literal["Normal", "Warning"], reason: str, message: str) -> None:
        self.kubelet.events.record(self.pod, type, reason, message)

    def changed(self) -> None:
        """Marks the pod's state as changed, which schedules a status write."""
        self._dirty.set()

    def update(self, pod: Object) -> None:
        self.pod = {"apiVersion": "v1", "kind": "Pod", **pod}
        if deleting(pod):
            self._stop.set()
        elif self._written is not None and pod_ready(pod) != pod_ready({"status": self._written}):
            # Readiness differs from the last written status, so write the status again. Either the node controller
            # changed it because the node seemed unreachable, or this copy is stale and the write is a no-op.
            self._written = None
            self.changed()

    def removed(self) -> None:
        """Notifies the worker that the Pod object was removed from the API."""
        self._gone.set()
        self._stop.set()

    async def shut_down(self, grace_seconds: float) -> None:
        """Stops the containers when the playground exits, without deleting the Pod object.

        preStop hooks are omitted, because they wait for clients to move to other pods, which also stop.
        """
        containers = [*self._running, *self._sidecars]
        await asyncio.gather(*(container.stop(grace_seconds, run_hook=False) for container in containers))

    def termination_file(self, container: Object) -> Path:
        return self.directory / "termination" / str(container["name"])

    # -- lifecycle

    async def run(self) -> None:
        """Runs the pod until it is deleted. Cancellation, for example when the kubelet exits, kills its processes."""
        self.directory.mkdir(parents=True, exist_ok=True)
        helpers = [
            asyncio.create_task(self._write_statuses(), name=f"status {self.label}"),
            asyncio.create_task(self._index_logs(), name=f"logs {self.label}"),
        ]
        pod_task = asyncio.create_task(self._run_pod(), name=f"pod {self.label}")
        stop = asyncio.create_task(self._stop.wait())
        try:
            await asyncio.wait({pod_task, stop}, return_when=asyncio.FIRST_COMPLETED)
            if pod_task.done() and not pod_task.cancelled() and (error := pod_task.exception()):
                # The cause is a kubelet bug or an unexpected spec. Report it in the pod's status so that it is not
                # lost.
                log.error("pod %s", self.label, exc_info=error)
                self.state.failed = ("KubeletError", f"{type(error).__name__}: {error}")
                self.changed()
            await stop
            await self._terminate(pod_task)
        finally:
            for container in [*self._running, *self._sidecars]:
                container.kill()
            for task in (pod_task, stop, *helpers):
                task.cancel()
            await asyncio.gather(pod_task, stop, *helpers, return_exceptions=True)
        await asyncio.to_thread(self.kubelet.mounter.release, self.uid, self.directory)
        self.kubelet.addresses.release(self.uid)

    async def _run_pod(self) -> None:
        if pod_finished(self.pod):
            self._restore_container_states()
            return
        self._restore_container_states()
        self.state.started = status_of(self.pod).get("startTime") or now()
        await self._mount()
        if self.pod["spec"].get("hostNetwork"):
            self.state.pod_ip = self.kubelet.host_ip
        else:
            self.state.pod_ip = self.kubelet.addresses.take(self.uid, status_of(self.pod).get("podIP"))
        self.changed()
        refresh = asyncio.create_task(self._refresh_volumes(), name=f"volumes {self.label}")
        try:
            if await self._initialize():
                self.state.initialized = True
                self.changed()
                await self._run_containers()
        finally:
            refresh.cancel()
            await asyncio.gather(refresh, return_exceptions=True)

    def _restore_container_states(self) -> None:
        """Restores container states from the pod's status after a kubelet restart.

        The processes of the previous kubelet died with it, so running containers are recorded as terminated.
        """
        status = status_of(self.pod)
        known = {entry["name"]: entry for entry in (status.get("containerStatuses") or [])}
        known |= {entry["name"]: entry for entry in (status.get("initContainerStatuses") or [])}
        for state in [*self.state.init, *self.state.containers]:
            entry = known.get(state.name)
            if not entry or not entry.get("containerID"):
                continue
            self.logs.recover(state.name)
            state.container_id = entry["containerID"]
            state.restarts = entry.get("restartCount", 0)
            if pod_finished(self.pod):
                state.state, state.last = entry["state"], entry.get("lastState") or {}
                continue
            state.restarts += 1
            started = (entry.get("state", {}).get("running") or {}).get("startedAt")
            lost = {
                "exitCode": LOST_EXIT_CODE,
                "reason": "Error",
                "message": "The container was killed when the kubelet exited",
                "startedAt": started,
                "finishedAt": now(),
                "containerID": state.container_id,
            }
            state.last = {"terminated": lost} if started else entry.get("lastState") or {}
        if pod_finished(self.pod):
            self.state.pod_ip, self.state.initialized = status.get("podIP", ""), True

    async def _mount(self) -> None:
        while True:
            try:
                self._volumes = await self.kubelet.mounter.mount(self._context(), self.directory)
                (self.directory / "termination").mkdir(exist_ok=True)
                (self.directory / "work").mkdir(exist_ok=True)
                await self._provide_service_account()
                return
            except MountError as error:
                reason = "FailedAttachVolume" if "Multi-Attach" in str(error) else "FailedMount"
                self.event("Warning", reason, str(error))
            except ApiError as error:
                self.event("Warning", "FailedMount", f"cannot prepare the pod's volumes: {error.message}")
            for state in self.state.containers if not self.state.init else self.state.init:
                if "waiting" in state.state:
                    state.state = {"waiting": {"reason": "ContainerCreating"}}
            self.changed()
            await asyncio.sleep(MOUNT_RETRY_SECONDS)

    def _context(self) -> PodContext:
        return PodContext(self.pod, self.state.pod_ip, self.kubelet.host_ip, self.kubelet.allocatable)

    async def _provide_service_account(self) -> None:
        """Writes the ServiceAccount token, CA certificate and namespace files for the pod.

        Also writes a kubeconfig for clients that hard-code the in-cluster path of those files, because this kubelet
        cannot redirect hard-coded paths.
        """
        spec = self.pod["spec"]
        automount = spec.get("automountServiceAccountToken")
        if automount is None:
            name = spec.get("serviceAccountName") or "default"
            account = await self.kubelet.client.get(api.SERVICE_ACCOUNTS, name, self.namespace)
            automount = account.get("automountServiceAccountToken", True)
        if not automount:
            return
        directory = self.directory / "serviceaccount"
        directory.mkdir(mode=0o700, exist_ok=True)
        token = await self.kubelet.mounter.service_account_token(self.pod, TOKEN_SECONDS)
        (directory / "token").write_text(token)
        (directory / "ca.crt").write_text(self.kubelet.ca_certificate)
        (directory / "namespace").write_text(self.namespace)
        cluster = {"server": self.kubelet.client.base_url, "certificate-authority": str(directory / "ca.crt")}
        config = {
            "apiVersion": "v1",
            "kind": "Config",
            "clusters": [{"name": "playground", "cluster": cluster}],
            "users": [{"name": "pod", "user": {"token": token}}],
            "contexts": [
                {"name": "pod", "context": {"cluster": "playground", "user": "pod", "namespace": self.namespace}}
            ],
            "current-context": "pod",
        }
        (directory / "kubeconfig").write_text(yaml.safe_dump(config))

    async def plan_container(self, container: Object, image: Image) -> ProcessPlan:
        """Returns the process plan of a container. Raises ConfigError, LookupError or ApiError."""
        data = {}
        for kind, name in needed_sources({"spec": {"containers": [container]}}):
            resource = api.CONFIG_MAPS if kind == "ConfigMap" else api.SECRETS
            try:
                item = await self.kubelet.client.get(resource, name, self.namespace)
                data[(kind, name)] = source_data({**item, "kind": kind})
            except ApiError as error:
                if not error.not_found:
                    raise
        work, account = self.directory / "work", self.directory / "serviceaccount"
        base_env = {
            "PATH": PATH,
            "HOME": str(work),
            "TMPDIR": str(work),
            "HOSTNAME": str(self.pod["spec"].get("hostname") or self.name),
            MARKER: self.kubelet.marker,
            # The playground's own environment acts as the image, so pods inherit these variables from it.
            **{name: os.environ[name] for name in INHERITED_VARIABLES if name in os.environ},
            "RAFTKV_RESOLVER": f"hosts-file:{self.kubelet.resolver.path(self.namespace)}",
        }
        path = container.get("terminationMessagePath") or DEFAULT_TERMINATION_PATH
        extra = {path: str(self.termination_file(container))}
        if account.is_dir():
            base_env["KUBECONFIG"] = str(account / "kubeconfig")
            extra[SERVICE_ACCOUNT_PATH] = str(account)
        return plan_container(
            self._context(),
            container,
            image,
            Sources(data),
            self._volumes,
            base_env=base_env,
            extra_mounts=extra,
            cwd=str(work),
        )

    async def _initialize(self) -> bool:
        """Runs the init containers. Returns False if one failed and will not be restarted."""
        policy = self.pod["spec"].get("restartPolicy", "Always")
        once = "Never" if policy == "Never" else "OnFailure"
        for spec, state in zip(self.pod["spec"].get("initContainers") or [], self.state.init, strict=True):
            if spec.get("restartPolicy") == "Always":
                await self._start_sidecar(spec, state)
                continue
            container = Container(self, spec, state, once)
            self._running = [container]
            await container.run()
            if state.exit_code != 0:
                return False
            state.ready = True
            self.changed()
        return True

    async def _start_sidecar(self, spec: Object, state: ContainerState) -> None:
        container = Container(self, spec, state, "Always")
        self._sidecars.append(container)
        self._sidecar_tasks.append(asyncio.create_task(container.run(), name=f"sidecar {self.label}/{container.name}"))
        while not state.started:
            await asyncio.sleep(0.1)

    async def _run_containers(self) -> None:
        policy = self.pod["spec"].get("restartPolicy", "Always")
        specs = self.pod["spec"]["containers"]
        self._running = [Container(self, s, st, policy) for s, st in zip(specs, self.state.containers, strict=True)]
        for state in self.state.containers:
            state.state = {"waiting": {"reason": "ContainerCreating"}}
        try:
            async with asyncio.TaskGroup() as group:
                for container in self._running:
                    group.create_task(container.run(), name=f"container {self.label}/{container.name}")
        finally:
            await self._stop_sidecars(self.grace_seconds)
        self.changed()

    async def _stop_sidecars(self, grace_seconds: float) -> None:
        for container in reversed(self._sidecars):
            await container.stop(grace_seconds)
        for task in self._sidecar_tasks:
            task.cancel()
        await asyncio.gather(*self._sidecar_tasks, return_exceptions=True)
        self._sidecar_tasks.clear()

    async def _refresh_volumes(self) -> None:
        while True:
            await asyncio.sleep(REFRESH_SECONDS)
            try:
                await self.kubelet.mounter.refresh(self._context(), self.directory)
            except (MountError, ApiError) as error:
                log.info("pod %s: failed to refresh volumes: %s", self.label, error)

    async def _index_logs(self) -> None:
        while True:
            await asyncio.sleep(LOG_INDEX_SECONDS)
            self.logs.note()

    # -- termination

    async def _terminate(self, pod_task: asyncio.Task[None]) -> None:
        grace = self.pod["metadata"].get("deletionGracePeriodSeconds")
        seconds = self.grace_seconds if grace is None else float(grace)
        if self._gone.is_set():
            seconds = min(seconds, FORCED_GRACE_SECONDS)
        stops = asyncio.gather(*(container.stop(seconds) for container in self._running))
        gone = asyncio.create_task(self._gone.wait())
        try:
            # If the pod is force-deleted during the grace period, kill its containers immediately.
            if not self._gone.is_set():
                either: set[asyncio.Future[Any]] = {stops, gone}
                await asyncio.wait(either, return_when=asyncio.FIRST_COMPLETED)
                if not stops.done():
                    for container in self._running:
                        container.kill()
            await stops
        finally:
            gone.cancel()
        # Wait for the container tasks to record the exits.
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(5):
                await self._wait_until_stopped()
        await self._stop_sidecars(min(seconds, FORCED_GRACE_SECONDS))
        pod_task.cancel()
        await asyncio.gather(pod_task, return_exceptions=True)
        if not self._gone.is_set():
            await self._remove()

    async def _wait_until_stopped(self) -> None:
        while any(container.state.running for container in self._running):
            await asyncio.sleep(0.01)

    async def _remove(self) -> None:
        """Writes the final status and removes the Pod object. The uid precondition protects a re-created pod."""
        backoff = Backoff()
        while not self._gone.is_set():
            try:
                await self._write_status()
                await self.kubelet.client.delete(api.PODS, self.name, self.namespace, uid=self.uid, grace=0)
                return
            except ApiError as error:
                if error.not_found or error.conflict:
                    return
                log.info("pod %s: failed to delete: %s", self.label, error)
            await backoff.wait()

    # -- status

    async def _write_statuses(self) -> None:
        backoff = Backoff()
        while True:
            await self._dirty.wait()
            self._dirty.clear()
            try:
                await self._write_status()
                backoff.reset()
            except ApiError as error:
                if error.not_found or error.conflict:
                    continue
                log.info("pod %s: failed to update status: %s", self.label, error)
                self._dirty.set()
                await backoff.wait()

    async def _write_status(self) -> None:
        status = build_status(self.pod, self.state, self.kubelet.host_ip)
        if status == self._written:
            return
        patch = {"metadata": {"uid": self.uid}, "status": status}
        response = await self.kubelet.client.patch(
            api.PODS, self.name, self.namespace, patch, "merge", subresource="status"
        )
        self._written = status
        # The next status must build on these conditions, even if the informer has not delivered them yet.
        self.pod = {**self.pod, "status": response.get("status") or status}


def _initial_state(container: Object) -> ContainerState:
    return ContainerState(str(container["name"]), str(container["image"]))
