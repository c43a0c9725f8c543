"""The supervisor, which starts, monitors, restarts and stops the playground's processes.

Theory of operation
-------------------
``Supervisor`` is the parent of Kubernetes' control plane, its store, the kubelets and the operator. It runs the volume
provisioner and the web page itself. Each child has a parent-death signal, so the kernel kills it if the supervisor
exits for any reason. The kubelet does the same for its pods.

A separate janitor process detects the supervisor's exit through a closed pipe. It kills any remaining process
that has the playground's marker in its environment, and removes the temporary directories.

A child that exits unexpectedly is restarted after a delay that doubles with each failure, and a progress line reports
the restart. If a process of the control plane exits during startup, the start fails instead.

Progress lines name each step that the supervisor waits for, because startup is the first thing a new user sees.
"""

from __future__ import annotations

import asyncio
import contextlib
import datetime
import fcntl
import logging
import os
import shlex
import shutil
import signal
import subprocess
import sys
import tempfile
import time
import uuid
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any, TextIO

import yaml

from raftkv_playground import client as api
from raftkv_playground import host_storage, port_forward
from raftkv_playground.address_blocks import Block, reserve_block
from raftkv_playground.addresses import host_port
from raftkv_playground.apply import apply, documents, find_resource
from raftkv_playground.certificates import write_private
from raftkv_playground.client import ApiClient, ApiError
from raftkv_playground.control_plane import CLUSTER_NAME, HOST, RAFTKV, ControlPlane
from raftkv_playground.janitor import MARKER
from raftkv_playground.kubelet.addresses import AddressPool
from raftkv_playground.kubelet.process import Process
from raftkv_playground.objects import condition_true, status_of
from raftkv_playground.page.faults import Disks
from raftkv_playground.page.server import Page
from raftkv_playground.programs import Programs
from raftkv_playground.provisioner import Provisioner

log = logging.getLogger(__name__)

RESTART_FIRST_SECONDS = 0.5
RESTART_LIMIT_SECONDS = 10.0
RESTART_RESET_SECONDS = 30.0
"""A child that ran for longer than this is restarted with the initial delay."""
STOP_GRACE_SECONDS = 8.0
TOKEN_SECONDS = 30 * 24 * 3600
POLL_SECONDS = 0.1
LOG_TAIL_LINES = 15
CLUSTER_KIND = "RaftKVCluster"
CLIENT_PORT = 2379
CONTROL_PLANE = "control-plane"
"""Subdirectory of the state directory that holds the control plane's credentials. Each start replaces it."""
_MEMBER_SETTINGS = ("ETCD_", "RAFTKV_")
"""Prefixes of the environment variables that configure a member."""


class StartError(Exception):
    """Raised when the playground cannot start. The message gives the reason in one sentence."""


@dataclass(frozen=True, slots=True)
class Options:
    """The options of ``raftkv playground up``. Durations are in seconds."""

    nodes: int = 3
    port: int = 0
    state_dir: Path | None = None
    kubeconfig: Path | None = None
    apply: Sequence[Path] = ()
    samples: Sequence[Path] = ()
    images: Sequence[str] = ()
    kubelet: bool = True
    operator: bool = True
    operator_args: Sequence[str] = ()
    apiserver_args: Sequence[str] = ()
    operator_service_account: tuple[str, str] = ("raftkv-system", "raftkv-operator")
    ready_file: Path | None = None
    timeout_seconds: float = 60.0
    restart_backoff_seconds: float = 1.0
    restart_backoff_limit_seconds: float = 30.0
    node_grace_seconds: float = 40.0
    log_level: str = "INFO"
    page_port: int | None = None
    """Port of the dashboard. 0 selects a free port, and None disables the dashboard."""
    page_address: str = "127.0.0.1"


class Progress:
    """Prints progress lines with the elapsed time since startup. Each wait is announced before it begins."""

    def __init__(self, out: TextIO) -> None:
        self._out = out
        self._begin = time.monotonic()

    def print_line(self, text: str) -> None:
        print(f"[{time.monotonic() - self._begin:6.1f} s] {text}", file=self._out, flush=True)

    async def wait(self, what: str, work: Awaitable[str]) -> None:
        """Announces the wait for ``what``, awaits ``work``, and prints the text that it returns."""
        self.print_line(f"waiting for {what} ...")
        result = await work
        self.print_line(f"{what}: {result}")


@dataclass(slots=True)
class Child:
    """A supervised child process."""

    name: str
    argv: list[str]
    log: Path
    env: Mapping[str, str]
    in_control_plane: bool
    """If set, an exit during startup fails the start."""
    stop_grace_seconds: float = 0.0
    """Time between SIGTERM and SIGKILL at shutdown. Only the kubelet needs any, because only volumes can be kept."""
    process: Process | None = None
    restarts: int = 0


class Supervisor:
    """Runs a playground. ``await Supervisor(options, programs).run()`` returns the exit code."""

    def __init__(self, options: Options, programs: Programs, out: TextIO = sys.stdout) -> None:
        self.options = options
        self._programs = programs
        self.progress = Progress(out)
        self._out = out
        self._temporary: list[Path] = []
        self.state = self._state_dir()
        self.memory = self._memory_dir()
        self.kubeconfig = (options.kubeconfig or self.state / "kubeconfig").absolute()
        self._environment = Path(f"{self.kubeconfig}.env")
        self._marker = uuid.uuid4().hex
        self._held = contextlib.AsyncExitStack()
        """Locks, addresses, ports and connections, which are released after the last process has exited."""
        self._janitor: subprocess.Popen[bytes] | None = None
        self._children: list[Child] = []
        self._watchers: list[asyncio.Task[None]] = []
        self._shutdown: asyncio.Future[str] | None = None
        self._stopping = False
        self._started = False
        self._disks = Disks(self.state)
        self._page: Page | None = None
        self._forward: asyncio.Server | None = None

    # -- directories

    def _state_dir(self) -> Path:
        if self.options.state_dir is not None:
            path = self.options.state_dir.absolute()
            path.mkdir(parents=True, exist_ok=True)
            return path
        path = Path(tempfile.mkdtemp(prefix="raftkv-playground-", dir=host_storage.state_parent()))
        self._temporary.append(path)
        return path

    def _memory_dir(self) -> Path:
        """Returns the directory that backs simulated persistent memory. It is on tmpfs if that has enough space.

        The data must outlive pods but not the playground. With an explicit state directory, the data is stored there
        instead, so that both are retained together.
        """
        if self.options.state_dir is None and host_storage.has_shared_memory():
            path = Path(tempfile.mkdtemp(prefix="raftkv-playground-", dir=host_storage.SHARED_MEMORY))
            self._temporary.append(path)
            return path
        path = self.state / "memory"
        path.mkdir(exist_ok=True)
        return path

    def _check_files(self) -> None:
        """Raises an error if a manifest is invalid, or if the start would replace a file that no playground created."""
        documents([*self.options.apply, *self.options.samples])
        if (self.state / CONTROL_PLANE).exists() and not (self.state / "lock").exists():
            raise StartError(f"the playground would replace {self.state / CONTROL_PLANE}. Set another --state-dir.")
        if self.kubeconfig.exists() and not _is_own_kubeconfig(self.kubeconfig):
            raise StartError(f"the playground would replace {self.kubeconfig}. Set --kubeconfig to a new file.")

    def _lock_state(self) -> None:
        lock = self._held.enter_context((self.state / "lock").open("w"))
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except OSError as error:
            raise StartError(f"another playground uses {self.state}. Stop it, or set another --state-dir.") from error

    # -- processes

    def _start_janitor(self) -> None:
        env = {name: value for name, value in os.environ.items() if name != MARKER}
        self._janitor = subprocess.Popen(
            [sys.executable, "-m", "raftkv_playground.janitor", self._marker, *map(str, self._temporary)],
            stdin=subprocess.PIPE,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
            start_new_session=True,
            env=env,
        )

    def _launch(self, child: Child) -> None:
        env = {**child.env, MARKER: self._marker, "PYTHONUNBUFFERED": "1"}
        child.log.parent.mkdir(parents=True, exist_ok=True)
        child.process = Process.start(child.argv, env, str(self.state), child.log)
        pids = self.state / "pids"
        pids.mkdir(exist_ok=True)
        (pids / child.name).write_text(f"{child.process.pid}\n")

    def start(
        self, name: str, argv: list[str], *, in_control_plane: bool = False, env: Mapping[str, str] | None = None
    ) -> Child:
        """Starts a child process and monitors it. ``env`` is added to this process's environment."""
        inherited = dict(os.environ)
        if in_control_plane:  # The user's settings for other members must not configure the store.
            inherited = {key: value for key, value in inherited.items() if not key.startswith(_MEMBER_SETTINGS)}
        child = Child(name, argv, self.state / "logs" / f"{name}.log", {**inherited, **(env or {})}, in_control_plane)
        self._children.append(child)
        self._launch(child)
        self._watchers.append(asyncio.create_task(self._watch(child), name=f"watch {name}"))
        return child

    async def _watch(self, child: Child) -> None:
        delay = RESTART_FIRST_SECONDS
        while True:
            assert child.process is not None
            exit_status = await child.process.wait()
            if self._stopping:
                return
            cause = (
                f"killed by {signal.Signals(exit_status.signal).name}"
                if exit_status.signal
                else f"exit code {exit_status.code}"
            )
            if child.in_control_plane and not self._started:
                self._request_shutdown(f"cannot start: the {child.name} exited ({cause}). See its log below.")
                return
            if (exit_status.finished - exit_status.started).total_seconds() > RESTART_RESET_SECONDS:
                delay = RESTART_FIRST_SECONDS
            child.restarts += 1
            self.progress.print_line(
                f"the {child.name} exited ({cause}). Restarting it in {delay:g} s. Log: {child.log}"
            )
            await asyncio.sleep(delay)
            delay = min(delay * 2, RESTART_LIMIT_SECONDS)
            if not self._stopping:
                self._launch(child)

    def _request_shutdown(self, reason: str) -> None:
        if self._shutdown is not None and not self._shutdown.done():
            self._shutdown.set_result(reason)

    async def _stop(self) -> None:
        """Stops the children in reverse start order. The janitor exits last and should find nothing left to kill."""
        self._stopping = True
        if self._page is not None:
            await self._page.stop()
        if self._forward is not None:
            self._forward.close()
        for child in reversed(self._children):
            if child.process is not None and child.process.running:
                with contextlib.suppress(TimeoutError):
                    await child.process.stop(child.stop_grace_seconds)
        for task in self._watchers:
            task.cancel()
        await asyncio.gather(*self._watchers, return_exceptions=True)
        if self._janitor is not None:
            assert self._janitor.stdin is not None
            self._janitor.stdin.close()
            await asyncio.to_thread(self._janitor.wait)
        for path in self._temporary:
            shutil.rmtree(path, ignore_errors=True)
        await self._held.aclose()

    # -- startup steps

    async def run(self) -> int:
        loop = asyncio.get_running_loop()
        self._shutdown = loop.create_future()
        for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
            loop.add_signal_handler(number, self._request_shutdown, "")
        starting = asyncio.create_task(self._start_all(), name="start")
        try:
            either: set[asyncio.Future[Any]] = {starting, self._shutdown}
            await asyncio.wait(either, return_when=asyncio.FIRST_COMPLETED)
            if starting.done():
                starting.result()
                await self._shutdown
            reason = self._shutdown.result()
            self.progress.print_line(reason or "shutting down")
            if reason:
                self._show_logs()
            return 1 if reason else 0
        except (StartError, ApiError, OSError, yaml.YAMLError) as error:
            self._show_logs()
            self.progress.print_line(f"cannot start: {error}")
            return 1
        finally:
            starting.cancel()
            await asyncio.gather(starting, return_exceptions=True)
            await self._stop()
            for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
                loop.remove_signal_handler(number)

    def _show_logs(self) -> None:
        """Prints the tail of each child's log, because the files may be deleted with the temporary state directory."""
        for child in self._children:
            with contextlib.suppress(OSError):
                lines = child.log.read_text(errors="replace").splitlines()[-LOG_TAIL_LINES:]
                if lines:
                    print(f"--- {child.name}", *lines, sep="\n", file=self._out, flush=True)

    async def _start_all(self) -> None:
        self.progress.print_line(f"state directory: {self.state}")
        if self.options.ready_file is not None:
            self.options.ready_file.unlink(missing_ok=True)
        self._check_files()
        self._lock_state()
        self._start_janitor()
        try:
            block = reserve_block()
        except RuntimeError as error:
            raise StartError(str(error)) from error
        self._held.callback(block.release)
        await self._write_environment()
        plane = self._prepare_control_plane(block)
        client = ApiClient.from_kubeconfig(plane.kubeconfig, field_manager="raftkv-playground")
        await self._held.enter_async_context(client)
        await self._start_api_server(plane, client)
        # The garbage collector discovers new kinds only every 30 seconds, so the CRDs precede the controller manager.
        manifests = documents(self.options.apply)
        await self._apply_all(client, [item for item in manifests if _is_crd(item)])
        await self._start_controllers(plane, client)
        if self.options.kubelet:
            self._start_kubelets(plane, block)
        await self.progress.wait("the controllers", self._controllers_ready(client))
        if self.options.kubelet:
            await self.progress.wait(f"{self.options.nodes} nodes", self._nodes_ready(client))
        plane.write_kubeconfig(self.kubeconfig, "admin", plane.token)
        await self._apply_all(client, [item for item in manifests if not _is_crd(item)])
        if self.options.operator:
            await self._start_operator(plane, client)
        await self._apply_all(client, documents(self.options.samples))
        for item in self._sample_clusters():
            await self._wait_for_cluster(client, item)
        await self._print_instructions()
        self._started = True
        if self.options.ready_file is not None:
            self.options.ready_file.write_text(f"{self.kubeconfig}\n")

    async def _poll(self, what: str, done: Callable[[], Awaitable[str | None]]) -> str:
        """Polls ``done`` until it returns a string, and returns that string.

        On timeout, raises StartError with the last API error.
        """
        deadline, last = time.monotonic() + self.options.timeout_seconds, ""
        while time.monotonic() < deadline:
            try:
                result = await done()
                if result is not None:
                    return result
            except ApiError as error:
                last = f": {error}"
            await asyncio.sleep(POLL_SECONDS)
        raise StartError(f"timed out after {self.options.timeout_seconds:g} s waiting for {what}{last}")

    def _prepare_control_plane(self, block: Block) -> ControlPlane:
        """Creates new credentials, and removes the credentials and the store of an earlier start."""
        directory = self.state / CONTROL_PLANE
        for stale in (directory, self.memory / CONTROL_PLANE):
            shutil.rmtree(stale, ignore_errors=True)
        plane = ControlPlane(directory, self._programs, port=self.options.port, service_network=block.services)
        self._held.enter_context(plane)
        exports = (f"export {name}={shlex.quote(value)}\n" for name, value in plane.store_variables().items())
        (directory / "store.env").write_text("".join(["unset ETCDCTL_USER ETCDCTL_PASSWORD\n", *exports]))
        return plane

    async def _start_api_server(self, plane: ControlPlane, client: ApiClient) -> None:
        async def store_listens() -> str | None:
            with contextlib.suppress(ConnectionError):
                _, writer = await asyncio.open_connection(HOST, plane.store_port)
                writer.close()
                return plane.store_url
            return None

        async def ready() -> str:
            await client.request("GET", "/readyz")
            return plane.url

        self.start("store", plane.store_command(self.memory / CONTROL_PLANE), in_control_plane=True)
        # An API server that finds no store backs off for a second or more.
        await self.progress.wait("Kubernetes' store", self._poll("Kubernetes' store", store_listens))
        self.start("apiserver", [*plane.api_server_command(), *self.options.apiserver_args], in_control_plane=True)
        await self.progress.wait("the API server", self._poll("the API server", ready))

    async def _start_controllers(self, plane: ControlPlane, client: ApiClient) -> None:
        command = plane.controller_manager_command(self.options.node_grace_seconds)
        self.start("controllers", command, in_control_plane=True)
        self.start("scheduler", plane.scheduler_command(), in_control_plane=True)
        provisioner = Provisioner(client, self.state / "volumes")
        await provisioner.install()
        task = asyncio.create_task(provisioner.run(), name="provisioner")
        task.add_done_callback(self._on_provisioner_exit)
        self._watchers.append(task)

    def _on_provisioner_exit(self, task: asyncio.Task[None]) -> None:
        if not task.cancelled():
            self._request_shutdown(f"the volume provisioner failed: {task.exception()!r}")

    async def _controllers_ready(self, client: ApiClient) -> str:
        """Waits for the two objects that the controller manager must create before a pod can start."""

        async def ready() -> str:
            await client.get(api.SERVICE_ACCOUNTS, "default", "default")
            await client.get(api.CONFIG_MAPS, "kube-root-ca.crt", "default")
            return "ready"

        return await self._poll("the controllers", ready)

    def _start_kubelets(self, plane: ControlPlane, block: Block) -> None:
        """Starts one kubelet process for all nodes. Pod processes are its children and are killed when it exits."""
        options = self.options
        for switched_off in self.state.glob("nodes/*/off"):
            switched_off.unlink()
        argv = [sys.executable, "-m", "raftkv_playground.kubelet.main"]
        pair = plane.ca.issue("kubelet", map(AddressPool(block.pods).host, range(1, options.nodes + 1)))
        argv += [f"--cert-file={pair.certificate}", f"--key-file={pair.key}"]
        argv += [f"--kubeconfig={plane.kubeconfig}", f"--state-dir={self.state}"]
        argv += [f"--memory-dir={self.memory}", f"--pod-cidr={block.pods}"]
        argv += [f"--ca-file={plane.ca_file}", f"--log-level={options.log_level}"]
        argv += [f"--restart-backoff={options.restart_backoff_seconds}"]
        argv += [f"--restart-backoff-limit={options.restart_backoff_limit_seconds}"]
        argv += [f"--node=node-{number}" for number in range(1, options.nodes + 1)]
        argv += [f"--image={rule}" for rule in options.images]
        kubelet = self.start("kubelet", argv, env=self._disks.variables(os.environ))
        kubelet.stop_grace_seconds = STOP_GRACE_SECONDS

    async def _nodes_ready(self, client: ApiClient) -> str:
        async def ready() -> str | None:
            nodes, _ = await client.list(api.NODES)
            usable = [node for node in nodes if condition_true(node, "Ready") and not node["spec"].get("taints")]
            names = [node["metadata"]["name"] for node in usable]
            return f"{', '.join(sorted(names))} ready" if len(names) >= self.options.nodes else None

        return await self._poll("the nodes", ready)

    async def _apply_all(self, client: ApiClient, items: Sequence[dict[str, Any]]) -> None:
        for item in items:
            if item["metadata"]["name"] == host_storage.CLUSTER_CRD:
                await self._adapt_to_disk(item)
            await apply(client, item)
            if _is_crd(item):
                await self._wait_until_established(client, item["metadata"]["name"])
            self.progress.print_line(f"applied {item['kind']} {item['metadata']['name']}")

    async def _wait_until_established(self, client: ApiClient, name: str) -> None:
        async def established() -> str | None:
            return (
                name if condition_true(await client.get(api.CUSTOM_RESOURCE_DEFINITIONS, name), "Established") else None
            )

        await self._poll(f"the CRD {name}", established)

    async def _adapt_to_disk(self, crd: dict[str, Any]) -> None:
        """Lets a cluster with the default minimum durability start on a host that has no durable disk."""
        disk = await host_storage.probe_disk(RAFTKV, self.state)
        if disk.level != "power":
            host_storage.set_default_durability(crd, disk.level)
            self.progress.print_line(
                f"{self.state} provides only durability level {disk.level} ({disk.because}). "
                f"In this playground, spec.logBuffer.minimumDurability therefore defaults to {disk.level}"
            )

    async def _wait_for_cluster(self, client: ApiClient, item: Mapping[str, Any]) -> None:
        """Prints the cluster's status messages until it is ready. On timeout, raises StartError with the cause."""
        resource = await find_resource(client, item)
        name, namespace = item["metadata"]["name"], item["metadata"].get("namespace", "default")
        self.progress.print_line(f"waiting for cluster {name} ...")
        deadline, last_message = time.monotonic() + self.options.timeout_seconds, ""
        while True:
            live = await client.get(resource, name, namespace)
            message = str(status_of(live).get("message") or "")
            if message and message != last_message:
                self.progress.print_line(f"cluster {name}: {message}")
                last_message = message
            if condition_true(live, "Ready") and status_of(live).get("observedGeneration"):
                return
            if time.monotonic() >= deadline:
                raise StartError(
                    f"cluster {name} is not ready after {self.options.timeout_seconds:g} s (--timeout): "
                    f"{_unready_reasons(status_of(live))}"
                )
            await asyncio.sleep(POLL_SECONDS)

    async def _start_operator(self, plane: ControlPlane, client: ApiClient) -> None:
        """Starts the operator with its ServiceAccount's token, so it has exactly the permissions in the manifests."""
        namespace, name = self.options.operator_service_account

        async def token() -> str | None:
            body = {
                "apiVersion": "authentication.k8s.io/v1",
                "kind": "TokenRequest",
                "spec": {"expirationSeconds": TOKEN_SECONDS},
            }
            response = await client.create(api.SERVICE_ACCOUNTS, body, namespace, name=name, subresource="token")
            return str(response["status"]["token"])

        secret = await self._poll(f"the operator's service account {namespace}/{name}", token)
        path = self.state / "operator.kubeconfig"
        plane.write_kubeconfig(path, "operator", secret, namespace)
        argv = [str(RAFTKV), "operator", f"--kubeconfig={path}", *self.options.operator_args]
        names = f"hosts-file:{self.state / 'names' / 'default.hosts'}"
        # Shutdown kills the operator, so its Kubernetes client cannot delete its temporary copy of the CA.
        self.start("operator", argv, env={"KUBECONFIG": str(path), "RAFTKV_RESOLVER": names, "TMPDIR": str(self.state)})
        self.progress.print_line(f"the operator runs as ServiceAccount {namespace}/{name}")

    async def _write_environment(self) -> None:
        """Writes the shell script that points kubectl at the playground, and etcdctl at the first sample cluster."""
        lines = [f"export KUBECONFIG={shlex.quote(str(self.kubeconfig))}"]
        for cluster in self._sample_clusters()[:1]:
            name, namespace = cluster["metadata"]["name"], cluster["metadata"].get("namespace", "default")
            self._forward = await port_forward.forward(self.kubeconfig, namespace, name, CLIENT_PORT)
            plugin = str(RAFTKV.with_name("kubectl-raftkv"))
            login = [plugin, "etcdctl-env", name, f"--namespace={namespace}", f"--directory={self.state}/etcdctl"]
            lines.append(f"export ETCDCTL_ENDPOINTS={host_port(*self._forward.sockets[0].getsockname())}")
            lines.append(f'eval "$({shlex.join(login)})"')
        self._environment.parent.mkdir(parents=True, exist_ok=True)
        self._environment.write_text("\n".join([*lines, ""]))

    def _sample_clusters(self) -> list[dict[str, Any]]:
        """Returns the samples' RaftKVClusters, or none if no operator runs them."""
        samples = documents(self.options.samples) if self.options.operator else []
        return [item for item in samples if item["kind"] == CLUSTER_KIND]

    async def _serve_page(self) -> str:
        """Starts the dashboard. Returns a line with its URL or the error, or "" if the dashboard is disabled."""
        if self.options.page_port is None:
            return ""
        self._page = Page(self.kubeconfig, self._disks)
        try:
            address = await self._page.start(self.options.page_port, self.options.page_address)
        except OSError as error:
            return f"    cannot serve the web page: {error}\n"
        write_private(self.state / "page", f"{address}\n".encode())
        return f"    {address}    (web page with a live view of the cluster)\n"

    async def _print_instructions(self) -> None:
        stamp = datetime.datetime.now().strftime("%H:%M:%S")
        self.progress.print_line(f"ready at {stamp}. Press Ctrl-C to stop. In another terminal:")
        etcdctl = "    etcdctl put hello world\n" if self._forward is not None else ""
        text = f"""
{await self._serve_page()}
    source {shlex.quote(str(self._environment))}
    kubectl get nodes
    kubectl get rkv,pods
    kubectl get events --watch
{etcdctl}
  playground component logs:     {self.state / "logs"}
  node file systems (hostPath):  {self.state / "nodes"}
"""
        print(text, file=self._out, flush=True)


def _unready_reasons(status: Mapping[str, Any]) -> str:
    """Returns a cluster's status message, and one line for each member's problem that the message omits."""
    summary = status.get("message") or "the operator has reported no status"
    members = [member for member in status.get("members") or () if member.get("message", "") not in summary]
    return "\n".join([summary, *(f"  {member['name']}: {member['message']}" for member in members)])


def _is_own_kubeconfig(path: Path) -> bool:
    """Returns whether the file is empty, or names no other cluster than a playground."""
    with contextlib.suppress(yaml.YAMLError):
        match path.is_file() and yaml.safe_load(path.read_bytes()):
            case None:
                return True
            case {"clusters": [{"name": name}]}:
                return bool(name == CLUSTER_NAME)
    return False


def _is_crd(item: Mapping[str, Any]) -> bool:
    return bool(item["kind"] == api.CUSTOM_RESOURCE_DEFINITIONS.kind)
