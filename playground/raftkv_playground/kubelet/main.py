"""Runs the kubelets of several nodes in one process: ``python -m raftkv_playground.kubelet.main``."""

from __future__ import annotations

import argparse
import asyncio
import ipaddress
import logging
import os
import shutil
import ssl
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

from raftkv_playground import client as api
from raftkv_playground.client import ApiClient, Backoff, Informer
from raftkv_playground.events import EventRecorder
from raftkv_playground.janitor import MARKER
from raftkv_playground.kubelet.addresses import AddressPool
from raftkv_playground.kubelet.container import Settings
from raftkv_playground.kubelet.images import Image, image_map
from raftkv_playground.kubelet.node import NodeAgent, allocatable
from raftkv_playground.kubelet.power import Switch
from raftkv_playground.kubelet.proxy import ServiceProxy
from raftkv_playground.kubelet.resolve import Resolver
from raftkv_playground.kubelet.server import KubeletServer, mutual_tls
from raftkv_playground.kubelet.volumes import Attachments, NodeRoot, VolumeMounter
from raftkv_playground.kubelet.worker import NodeServices, PodWorker
from raftkv_playground.objects import Object, deleting, uid_of
from raftkv_playground.process import log_to_stderr, stop_on_signals

log = logging.getLogger(__name__)

ZONES = "abc"
SHUTDOWN_GRACE_SECONDS = 3.0
"""Grace period for pods when the kubelet itself shuts down."""
PMEM_MOUNT = Path("mnt/pmem0")
PMEM_DIRECTORY = "raftkv"
LOCAL_DISK_DIRECTORY = Path("mnt/nvme/raftkv")


@dataclass(frozen=True, slots=True)
class Layout:
    """The directory layout of a playground. ``memory`` is on tmpfs if the machine has one."""

    state: Path
    memory: Path

    @property
    def volumes(self) -> Path:
        """Directory with one subdirectory per simulated network disk."""
        return self.state / "volumes"

    @property
    def names(self) -> Path:
        """Directory with one hosts file per namespace."""
        return self.state / "names"

    @property
    def registries(self) -> Path:
        """Directory with one file per simulated image registry that requires a login."""
        return self.state / "registries"

    def root(self, node: str) -> Path:
        """Returns the root directory under which a node's hostPath volumes are resolved."""
        return self.state / "nodes" / node / "rootfs"

    def pods(self, node: str) -> Path:
        return self.state / "nodes" / node / "pods"

    def switch(self, node: str) -> Switch:
        return Switch(self.state / "nodes" / node / "off")

    def prepare_node(self, node: str) -> None:
        """Creates a node's directories, including one for RaftKV in each of ``/mnt/pmem0`` and ``/mnt/nvme``.

        ``/mnt/pmem0`` simulates persistent memory on tmpfs. ``/mnt/nvme`` is on the disk of the state directory.
        """
        (self.root(node) / LOCAL_DISK_DIRECTORY).mkdir(parents=True, exist_ok=True)
        pmem = self.memory / "nodes" / node / "pmem0"
        (pmem / PMEM_DIRECTORY).mkdir(parents=True, exist_ok=True)
        mount = self.root(node) / PMEM_MOUNT
        mount.parent.mkdir(parents=True, exist_ok=True)
        if not mount.exists():
            mount.unlink(missing_ok=True)
            mount.symlink_to(pmem)
        self.pods(node).mkdir(parents=True, exist_ok=True)


class Kubelets:
    """Runs the pods of ``nodes`` until cancelled."""

    def __init__(
        self,
        client: ApiClient,
        layout: Layout,
        nodes: Sequence[str],
        *,
        pod_block: str,
        images: Mapping[str, Image],
        ca_certificate: str,
        tls: ssl.SSLContext,
        settings: Settings | None = None,
    ) -> None:
        self.client = client
        self.layout = layout
        self.nodes = nodes
        self.images = images
        self.settings = settings or Settings()
        self._addresses = AddressPool(pod_block)
        if len(nodes) >= AddressPool.RESERVED:
            raise ValueError(f"too many nodes: the maximum is {AddressPool.RESERVED - 1}")
        self._ca_certificate = ca_certificate
        self._tls = tls
        self._pods = Informer(client, api.PODS)
        self._services = Informer(client, api.SERVICES)
        self._resolver = Resolver(layout.names, self._services, self._pods)
        self._shared: dict[str, NodeServices] = {}
        self._workers: dict[str, tuple[PodWorker, asyncio.Task[None]]] = {}
        self._powered_off = set(nodes)
        """Nodes that are powered off."""

    def _prepare(self) -> None:
        attachments = Attachments()
        for number, node in enumerate(self.nodes):
            self.layout.prepare_node(node)
            mounter = VolumeMounter(
                self.client,
                node,
                NodeRoot(self.layout.root(node)),
                disks=self.layout.volumes,
                memory=self.layout.memory,
                attachments=attachments,
            )
            self._shared[node] = NodeServices(
                client=self.client,
                events=EventRecorder(self.client, "kubelet", node),
                mounter=mounter,
                addresses=self._addresses,
                resolver=self._resolver,
                images=self.images,
                settings=self.settings,
                node=node,
                host_ip=self._addresses.host(number + 1),
                pods_dir=self.layout.pods(node),
                registries=self.layout.registries,
                ca_certificate=self._ca_certificate,
                allocatable=allocatable(),
                marker=os.environ.get(MARKER, str(self.layout.state)),
            )

    def _find(self, namespace: str, name: str) -> PodWorker | None:
        for worker, _ in self._workers.values():
            if (worker.namespace, worker.name) == (namespace, name):
                return worker
        return None

    def _pod_changed(self, type: str, pod: Object) -> None:
        uid, node = uid_of(pod), pod["spec"].get("nodeName") or ""
        entry = self._workers.get(uid)
        if entry is not None:
            if type == "DELETED":
                entry[0].removed()
            else:
                entry[0].update(pod)
            return
        if node not in self._shared:
            return
        if type == "DELETED":
            if node in self._powered_off:
                self._forget(node, uid)
            return
        if node in self._powered_off:
            return
        worker = PodWorker(self._shared[node], pod)
        if deleting(pod):
            # The pod was already terminating. None of its processes run, so only its object must be removed.
            worker.update(pod)
        task = asyncio.create_task(worker.run(), name=f"pod {worker.label}")
        self._workers[uid] = (worker, task)
        task.add_done_callback(lambda done: self._on_worker_exit(uid, done))

    def _on_worker_exit(self, uid: str, task: asyncio.Task[None]) -> None:
        worker, _ = self._workers.pop(uid)
        if not task.cancelled() and (error := task.exception()):
            log.error("the worker of pod %s failed", worker.label, exc_info=error)

    def _forget(self, node: str, uid: str) -> None:
        """Releases the volumes and address of a pod that was force-deleted while its node was powered off.

        Its disks can then be attached to another node.
        """
        self._shared[node].mounter.release(uid, self.layout.pods(node) / uid)
        self._addresses.release(uid)

    # -- power

    async def _run_node(self, agent: NodeAgent) -> None:
        """Runs a node whenever its simulated power switch is on, across any number of power cycles."""
        switch = self.layout.switch(agent.name)
        while True:
            await switch.wait_for(off=False)
            self._powered_off.discard(agent.name)
            for pod in list(self._pods.store.values()):
                if pod["spec"].get("nodeName") == agent.name:
                    self._pod_changed("ADDED", pod)
            reporting = asyncio.create_task(agent.run(), name=f"heartbeats of {agent.name}")
            cut = asyncio.create_task(switch.wait_for(off=True), name=f"power switch of {agent.name}")
            try:
                await asyncio.wait({reporting, cut}, return_when=asyncio.FIRST_COMPLETED)
                if reporting.done():
                    reporting.result()
            finally:
                reporting.cancel()
                cut.cancel()
                await asyncio.gather(reporting, cut, return_exceptions=True)
            await self._cut_power(agent.name)

    async def _cut_power(self, node: str) -> None:
        """Simulates a power failure by killing all of the node's pods immediately, without updating the API."""
        log.info("node %s is powered off", node)
        self._powered_off.add(node)
        tasks = {uid: task for uid, (worker, task) in self._workers.items() if worker.kubelet.node == node}
        for task in tasks.values():
            task.cancel()
        await asyncio.gather(*tasks.values(), return_exceptions=True)
        for uid in tasks:
            self._shared[node].mounter.clear_memory(uid)

    def _sweep(self) -> None:
        """Deletes the directories of pods that no longer exist."""
        known = {uid_of(pod) for pod in self._pods.store.values()}
        for node in self.nodes:
            for directory in self.layout.pods(node).iterdir():
                if directory.name not in known:
                    shutil.rmtree(directory, ignore_errors=True)

    async def run(self) -> None:
        self._prepare()
        server = KubeletServer(self._find, self._tls)
        ports = await server.start([shared.host_ip for shared in self._shared.values()])
        agents = [
            NodeAgent(self.client, node, f"zone-{ZONES[i % len(ZONES)]}", shared.host_ip, ports[shared.host_ip])
            for i, (node, shared) in enumerate(self._shared.items())
        ]
        informers = [self._services, self._pods]
        try:
            await self.client.wait_ready()
            for agent in agents:
                if not self.layout.switch(agent.name).off:
                    await self._register(agent)
            for informer in informers:
                informer.start()
            await asyncio.gather(*(informer.synced.wait() for informer in informers))
            self._sweep()
            # Create this hosts file at startup for processes that are not pods, such as the playground's operator.
            self._resolver.path("default")
            self._pods.add_handler(self._pod_changed)
            proxy = ServiceProxy(self._services, self._pods, EventRecorder(self.client, "kube-proxy"))
            log.info("nodes %s are ready", ", ".join(self.nodes))
            async with asyncio.TaskGroup() as group:
                for agent in agents:
                    group.create_task(self._run_node(agent), name=f"node {agent.name}")
                for shared in self._shared.values():
                    group.create_task(shared.events.run(), name=f"events {shared.node}")
                group.create_task(self._resolver.run(), name="names")
                group.create_task(proxy.run(), name="proxy")
                group.create_task(proxy.events.run(), name="proxy events")
        finally:
            for informer in informers:
                await informer.stop()
            await self._shut_down()
            tasks = [task for _, task in self._workers.values()]
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)
            await server.stop()

    async def _shut_down(self) -> None:
        """Stops all pods with a short grace period, so that they can leave their data on disk consistent."""
        stops = [worker.shut_down(SHUTDOWN_GRACE_SECONDS) for worker, _ in self._workers.values()]
        await asyncio.gather(*stops, return_exceptions=True)

    async def _register(self, agent: NodeAgent) -> None:
        backoff = Backoff()
        while True:
            try:
                return await agent.register()
            except api.ApiError as error:
                log.info("node %s is not registered yet: %s", agent.name, error)
            await backoff.wait()


def main(argv: Sequence[str] | None = None) -> int:
    parser = argparse.ArgumentParser(
        prog="python -m raftkv_playground.kubelet.main", description="Run the kubelets of several nodes in one process."
    )
    parser.add_argument("--kubeconfig", type=Path, required=True)
    parser.add_argument("--state-dir", type=Path, required=True)
    parser.add_argument("--memory-dir", type=Path, help="tmpfs directory for simulated persistent memory")
    parser.add_argument("--node", action="append", required=True, dest="nodes", help="name of a node. Repeatable")
    parser.add_argument("--pod-cidr", default="127.77.0.0/20", help="loopback CIDR for nodes and pods")
    parser.add_argument(
        "--image", action="append", default=[], metavar="NAME=COMMAND", help="allow pods to use another image"
    )
    parser.add_argument("--ca-file", type=Path, required=True, help="CA of the API server's certificates")
    parser.add_argument("--cert-file", type=Path, required=True, help="certificate for the nodes' addresses")
    parser.add_argument("--key-file", type=Path, required=True, help="key of --cert-file")
    parser.add_argument("--restart-backoff", type=float, default=Settings().backoff_first_seconds, metavar="SECONDS")
    parser.add_argument(
        "--restart-backoff-limit", type=float, default=Settings().backoff_limit_seconds, metavar="SECONDS"
    )
    parser.add_argument("--log-level", default="INFO")
    options = parser.parse_args(argv)
    log_to_stderr("kubelet", options.log_level)
    ipaddress.IPv4Network(options.pod_cidr)
    state = options.state_dir.resolve()
    memory = (options.memory_dir or state / "memory").resolve()

    async def run() -> None:
        async with ApiClient.from_kubeconfig(options.kubeconfig, field_manager="kubelet") as client:
            kubelets = Kubelets(
                client,
                Layout(state, memory),
                options.nodes,
                pod_block=options.pod_cidr,
                images=image_map(options.image),
                ca_certificate=options.ca_file.read_text(),
                tls=mutual_tls(options.cert_file, options.key_file, options.ca_file),
                settings=Settings(options.restart_backoff, options.restart_backoff_limit),
            )
            await stop_on_signals(kubelets.run())

    asyncio.run(run())
    return 0


if __name__ == "__main__":
    raise SystemExit(main())
