"""The supervisor, which starts, monitors, restarts and stops the playground's processes.

Theory of operation
-------------------
``Supervisor`` is the parent of the API server, the controllers, the kubelets and the operator. Each child has a
parent-death signal, so the kernel kills it if the supervisor exits for any reason. The kubelet does the same for its
pods. A separate janitor process detects the supervisor's exit through a closed pipe. It kills any remaining process
that has the playground's marker in its environment, and removes the temporary directories.

A child that exits unexpectedly is restarted after a delay that doubles with each failure, and a progress line reports
the restart. The API server is the exception. Its state is only in memory, so the playground shuts down if it exits.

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
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, TextIO

import yaml

from raftkv_playground import client as api
from raftkv_playground import host_storage, port_forward
from raftkv_playground.address_blocks import Block, reserve_block
from raftkv_playground.addresses import host_port
from raftkv_playground.apply import apply, documents, find_resource
from raftkv_playground.client import ApiClient, ApiError
from raftkv_playground.janitor import MARKER
from raftkv_playground.kubelet.process import Process
from raftkv_playground.objects import condition_true, status_of
from raftkv_playground.page.faults import Disks
from raftkv_playground.page.server import Page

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
RAFTKV = Path(sys.executable).with_name("raftkv")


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
    """A supervised child process. If ``essential`` is set, the playground shuts down when the process exits."""

    name: str
    argv: list[str]
    log: Path
    env: Mapping[str, str] = field(default_factory=dict)
    essential: bool = False
    process: Process | None = None
    restarts: int = 0


class Supervisor:
    """Runs a playground. ``await Supervisor(options).run()`` returns the exit code."""

    def __init__(self, options: Options, out: TextIO = sys.stdout) -> None:
        self.options = options
        self.progress = Progress(out)
        self._out = out
        self._temporary: list[Path] = []
        self.state = self._state_dir()
        self.memory = self._memory_dir()
        self.kubeconfig = (options.kubeconfig or self.state / "kubeconfig").absolute()
        self._environment = Path(f"{self.kubeconfig}.env")
        self._marker = uuid.uuid4().hex
        self._lock: TextIO | None = None
        self._block: Block | None = None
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
        if (self.state / "apiserver").exists() and not (self.state / "lock").exists():
            raise StartError(f"the playground would replace {self.state / 'apiserver'}. Set another --state-dir.")
        if self.kubeconfig.exists() and not _is_own_kubeconfig(self.kubeconfig):
            raise StartError(f"the playground would replace {self.kubeconfig}. Set --kubeconfig to a new file.")

    def _lock_state(self) -> None:
        self._lock = (self.state / "lock").open("w")
        try:
            fcntl.flock(self._lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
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
        env = {**os.environ, **child.env, MARKER: self._marker, "PYTHONUNBUFFERED": "1"}
        child.log.parent.mkdir(parents=True, exist_ok=True)
        child.process = Process.start(child.argv, env, str(self.state), child.log)
        pids = self.state / "pids"
        pids.mkdir(exist_ok=True)
        (pids / child.name).write_text(f"{child.process.pid}\n")

    def start(
        self, name: str, argv: list[str], *, essential: bool = False, env: Mapping[str, str] | None = None
    ) -> Child:
        """Starts a child process and monitors it."""
        child = Child(name, argv, self.state / "logs" / f"{name}.log", env or {}, essential)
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
            if child.essential:
                what = "The playground's state is lost." if self._started else "See its log below."
                self._request_shutdown(
                    f"{'' if self._started else 'cannot start: '}the {child.name} exited ({cause}). {what}"
                )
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
                    await child.process.stop(STOP_GRACE_SECONDS)
        for task in self._watchers:
            task.cancel()
        await asyncio.gather(*self._watchers, return_exceptions=True)
        if self._janitor is not None:
            assert self._janitor.stdin is not None
            self._janitor.stdin.close()
            await asyncio.to_thread(self._janitor.wait)
        for path in self._temporary:
            shutil.rmtree(path, ignore_errors=True)
        if self._block is not None:
            self._block.release()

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
            self._block = reserve_block()
        except RuntimeError as error:
            raise StartError(str(error)) from error
        await self._write_environment()
        await self._start_apiserver()
        async with ApiClient.from_kubeconfig(self.kubeconfig, field_manager="raftkv-playground") as client:
            self._start_controllers()
            if self.options.kubelet:
                self._start_kubelets()
                await self.progress.wait(f"{self.options.nodes} nodes", self._nodes_ready(client))
            await self._apply_all(client, self.options.apply)
            if self.options.operator:
                await self._start_operator(client)
            await self._apply_all(client, self.options.samples)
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

    async def _start_apiserver(self) -> None:
        """Starts the API server and writes the kubeconfigs of the controllers, the kubelets and the admin.

        The server writes its credentials to ``<state>/apiserver``. The admin's kubeconfig is the one that users get.
        """
        assert self._block is not None
        directory = self.state / "apiserver"
        shutil.rmtree(directory, ignore_errors=True)
        argv = [sys.executable, "-m", "raftkv_playground.apiserver", f"--state-dir={directory}"]
        argv += [f"--port={self.options.port}", f"--service-network={self._block.services}"]
        argv += ["--identity=controllers=masters:system:kube-controller-manager"]
        argv += ["--identity=kubelet=masters:system:nodes"]
        self.start("apiserver", argv, essential=True)

        async def ready() -> str | None:
            if not (directory / "kubeconfig").exists():
                return None
            async with ApiClient.from_kubeconfig(directory / "kubeconfig") as client:
                await client.request("GET", "/readyz")
                return client.base_url

        await self.progress.wait("the API server", self._poll("the API server", ready))
        for name in ("controllers", "kubelet", "admin"):
            token = (directory / "tokens" / name).read_text().strip()
            path = self.kubeconfig if name == "admin" else self.state / f"{name}.kubeconfig"
            write_kubeconfig(path, read_kubeconfig(directory / "kubeconfig"), name, token)

    def _start_controllers(self) -> None:
        argv = [sys.executable, "-m", "raftkv_playground.controllers.manager"]
        argv += [f"--kubeconfig={self.state / 'controllers.kubeconfig'}", f"--volumes-dir={self.state / 'volumes'}"]
        argv += [f"--node-grace={self.options.node_grace_seconds}"]
        self.start("controllers", [*argv, f"--log-level={self.options.log_level}"])

    def _start_kubelets(self) -> None:
        """Starts one kubelet process for all nodes. Pod processes are its children and are killed when it exits."""
        assert self._block is not None
        options = self.options
        for switched_off in self.state.glob("nodes/*/off"):
            switched_off.unlink()
        argv = [sys.executable, "-m", "raftkv_playground.kubelet.main"]
        argv += [f"--kubeconfig={self.state / 'kubelet.kubeconfig'}", f"--state-dir={self.state}"]
        argv += [f"--memory-dir={self.memory}", f"--pod-cidr={self._block.pods}"]
        argv += [f"--ca-file={self.state / 'apiserver' / 'ca.crt'}", f"--log-level={options.log_level}"]
        argv += [f"--restart-backoff={options.restart_backoff_seconds}"]
        argv += [f"--restart-backoff-limit={options.restart_backoff_limit_seconds}"]
        argv += [f"--node=node-{number}" for number in range(1, options.nodes + 1)]
        argv += [f"--image={rule}" for rule in options.images]
        self.start("kubelet", argv, env=self._disks.variables(os.environ))

    async def _nodes_ready(self, client: ApiClient) -> str:
        async def ready() -> str | None:
            nodes, _ = await client.list(api.NODES)
            names = [node["metadata"]["name"] for node in nodes if condition_true(node, "Ready")]
            return f"{', '.join(sorted(names))} ready" if len(names) >= self.options.nodes else None

        return await self._poll("the nodes", ready)

    async def _apply_all(self, client: ApiClient, paths: Sequence[Path]) -> None:
        for item in documents(paths):
            if item["metadata"]["name"] == host_storage.CLUSTER_CRD:
                await self._adapt_to_disk(item)
            await apply(client, item)
            self.progress.print_line(f"applied {item['kind']} {item['metadata']['name']}")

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

    async def _start_operator(self, client: ApiClient) -> None:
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
        write_kubeconfig(path, read_kubeconfig(self.kubeconfig), "operator", secret, namespace)
        argv = [str(RAFTKV), "operator", f"--kubeconfig={path}", *self.options.operator_args]
        names = f"hosts-file:{self.state / 'names' / 'default.hosts'}"
        self.start("operator", argv, env={"KUBECONFIG": str(path), "RAFTKV_RESOLVER": names})
        self.progress.print_line(f"the operator runs as ServiceAccount {namespace}/{name}")

    async def _write_environment(self) -> None:
        """Writes the shell script that points kubectl at the playground, and etcdctl at the first sample cluster."""
        lines = [f"export KUBECONFIG={shlex.quote(str(self.kubeconfig))}"]
        for cluster in self._sample_clusters()[:1]:
            name, namespace = cluster["metadata"]["name"], cluster["metadata"].get("namespace", "default")
            self._forward = await port_forward.forward(self.kubeconfig, namespace, name, CLIENT_PORT)
            login = [str(RAFTKV), "etcdctl-env", name, f"--namespace={namespace}", f"--directory={self.state}/etcdctl"]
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
        (self.state / "page").write_text(f"{address}\n")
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
            case None | {"clusters": [{"name": "raftkv-playground"}]}:
                return True
    return False


def read_kubeconfig(path: Path) -> dict[str, object]:
    """Returns the first cluster entry of a kubeconfig, which is expected to be the only one."""
    config = yaml.safe_load(path.read_text())
    cluster: dict[str, object] = config["clusters"][0]["cluster"]
    return cluster


def write_kubeconfig(path: Path, cluster: dict[str, object], user: str, token: str, namespace: str = "default") -> None:
    """Writes a kubeconfig that only its owner can read."""
    config = {
        "apiVersion": "v1",
        "kind": "Config",
        "clusters": [{"name": "raftkv-playground", "cluster": cluster}],
        "users": [{"name": user, "user": {"token": token}}],
        "contexts": [
            {
                "name": "raftkv-playground",
                "context": {"cluster": "raftkv-playground", "user": user, "namespace": namespace},
            }
        ],
        "current-context": "raftkv-playground",
    }
    path.parent.mkdir(parents=True, exist_ok=True)
    with contextlib.suppress(FileNotFoundError):
        path.unlink()
    with os.fdopen(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "w") as file:
        yaml.safe_dump(config, file)
