"""The hosts of the real cluster: Docker containers on an internal network.

`host/` has the scripts that run inside them. docs/internals/real-cluster.md lists the safeguards that keep the hosts
from changing the machine.
"""

from __future__ import annotations

import os
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from tools.conda import installed

ROOT = Path(__file__).parents[3]
SCRIPTS = Path(__file__).parent / "host"
STATE = ROOT / "build" / "cluster"
"""Holds the kubeconfig, the volumes and the log buffers, at the same relative paths as a playground's directory."""
KUBECONFIG = STATE / "kubeconfig"
NETWORK = "raftkv-cluster"
"""Name of the Docker network, and prefix of the containers' names."""
CONTROL_PLANE = "control-plane"
MAX_WORKERS = 9
VOLUMES = STATE / "state" / "volumes"
"""Mounted at /mnt/volumes on every host."""
MEMBER_UID = 65532

_LABEL = "dev.raftkv.cluster"
"""Marks the cluster's containers and its network. Its value is the state directory."""
_PREFIX = os.environ.get("CLUSTER_NETWORK", "10.213")
"""First two bytes of all host and pod addresses. The bridge drops traffic from outside its subnet."""
_SERVICES = "10.96.0.0/16"
"""Routed only inside the containers."""
_KUBERNETES = "kubernetes-server=1.34"
_WORKER_PRIVILEGES = (
    *(f"--cap-add={name}" for name in ("SYS_ADMIN", "SYS_PTRACE", "DAC_READ_SEARCH", "SYS_NICE")),
    *(f"--security-opt={name}=unconfined" for name in ("seccomp", "systempaths", "apparmor")),
)
_DOCKER_SECONDS = 900


class ClusterError(Exception):
    """The cluster cannot be created or changed. The message says why."""


def docker(*arguments: str) -> str:
    """Runs docker and returns its output. Raises ClusterError."""
    done = subprocess.run(["docker", *arguments], capture_output=True, text=True, timeout=_DOCKER_SECONDS, check=False)
    if done.returncode != 0:
        raise ClusterError(f"docker {' '.join(arguments)} failed: {(done.stderr or done.stdout).strip()}")
    return done.stdout.strip()


def container(host: str) -> str:
    """The name of a host's container."""
    return f"{NETWORK}-{host}"


def address(host: str) -> str:
    """The IP address of a host."""
    return f"{_PREFIX}.0.{10 if host == CONTROL_PLANE else 10 + _number(host)}"


def worker_name(number: int) -> str:
    return f"node-{number}"


def _number(worker: str) -> int:
    return int(worker.removeprefix("node-"))


def _pod_range(worker: str) -> str:
    return f"{_PREFIX}.{_number(worker)}.0/24"


def states() -> dict[str, str]:
    """Each existing host with the state of its container, such as `running`, `paused` or `exited`."""
    lines = docker("ps", "--all", f"--filter=label={_LABEL}={STATE}", "--format={{.Names}} {{.State}}").splitlines()
    return {name.removeprefix(f"{NETWORK}-"): state for name, state in map(str.split, sorted(lines))}


def workers() -> list[str]:
    """The existing workers, including those that are switched off."""
    return [host for host in states() if host != CONTROL_PLANE]


def running_workers() -> list[str]:
    return [host for host, state in states().items() if host != CONTROL_PLANE and state != "exited"]


def log_buffers(worker: str) -> Path:
    """The directory that a worker has at /mnt/pmem0/raftkv. Like persistent memory, it survives a crash."""
    return STATE / "state" / "nodes" / worker / "rootfs/mnt/pmem0/raftkv"


def local_disk(worker: str) -> Path:
    """The directory that a worker has at /mnt/nvme/raftkv, for log buffers of the medium LocalDisk."""
    return STATE / "state" / "nodes" / worker / "rootfs/mnt/nvme/raftkv"


def binaries() -> dict[str, Path]:
    """Directories of binaries from conda-forge, by their mount points on the hosts. The first call downloads them."""
    return {
        "/opt/kubernetes": installed(_KUBERNETES),
        "/opt/coredns": installed("coredns"),
        "/opt/cni": installed("cni-plugins").parent / "lib" / "cni",
    }


def _network_owner() -> str | None:
    """The state directory of the cluster that exists on this machine, if any."""
    found = docker("network", "ls", f"--filter=name=^{NETWORK}$", f'--format={{{{.Label "{_LABEL}"}}}}')
    return found or None


def ensure_network() -> None:
    """Creates the network. Nothing can leave it, because it is internal and the hosts have no default route."""
    owner = _network_owner()
    if owner is None:
        docker("network", "create", "--internal", f"--subnet={_PREFIX}.0.0/16", f"--label={_LABEL}={STATE}", NETWORK)
    elif owner != str(STATE):
        raise ClusterError(f"another checkout has a cluster on this machine ({owner}): run `make cluster-down` there")


def _cpu_share() -> list[str]:
    """Options that give a host the CPU share of three of the machine's processes, about as many as it keeps busy.

    Under Docker's cgroupfs driver, all containers would otherwise split the share of one process.
    """
    cgroupfs = docker("info", "--format={{.CgroupDriver}}") == "cgroupfs"
    return ["--cgroup-parent=/", "--cpu-shares=3072"] if cgroupfs else []


def create(host: str, image: str) -> None:
    """Creates and starts a host."""
    everyone = map(worker_name, range(1, MAX_WORKERS + 1))
    variables = {
        "CONTROL_PLANE": address(CONTROL_PLANE),
        "ADDRESS": address(host),
        "SUBNET": f"{_PREFIX}.0.0/16",
        "SERVICES": _SERVICES,
        "POD_ROUTES": " ".join(f"{_pod_range(worker)}={address(worker)}" for worker in everyone),
    }
    writable = {"/etc/kubernetes": STATE / "kubernetes", "/mnt/volumes": VOLUMES}
    read_only = {**binaries(), "/opt/host": SCRIPTS}
    script, privileges = "control-plane.sh", ()
    if host != CONTROL_PLANE:
        script, privileges = "worker.sh", _WORKER_PRIVILEGES
        variables |= {"PODS": _pod_range(host), "ZONE": f"zone-{'abc'[(_number(host) - 1) % 3]}"}
        for mount, directory in (("/mnt/pmem0", log_buffers(host)), ("/mnt/nvme", local_disk(host))):
            directory.mkdir(parents=True, exist_ok=True)
            os.chown(directory, MEMBER_UID, MEMBER_UID)
            writable[mount] = directory.parent
    for directory in writable.values():
        directory.mkdir(parents=True, exist_ok=True)
    docker(
        *("run", "--detach", "--init", f"--name={container(host)}", f"--hostname={host}", f"--label={_LABEL}={STATE}"),
        *(f"--network={NETWORK}", f"--ip={address(host)}", "--cgroupns=private", "--cap-add=NET_ADMIN", *privileges),
        *_cpu_share(),
        # containerd's overlayfs requires a real file system. The volume starts as a copy of the image's /var.
        *("--volume=/var", "--tmpfs=/run:exec,mode=755", "--tmpfs=/tmp:exec,mode=1777"),
        *(f"--volume={source}:{target}" for target, source in writable.items()),
        *(f"--volume={source.resolve()}:{target}:ro" for target, source in read_only.items()),
        *(f"--env={name}={value}" for name, value in variables.items()),
        *(image, "sh", f"/opt/host/{script}"),
    )


def execute(host: str, *command: str) -> str:
    """Runs a command on a host and returns its output."""
    return docker("exec", container(host), *command)


def kill(host: str) -> None:
    """Crashes a host. Its page cache survives, so this is not a power failure."""
    docker("kill", container(host))


@contextmanager
def powered_off(worker: str) -> Iterator[None]:
    """Disconnects a worker and then kills it, so that it closes no connection. Starts it again after the block.

    The other workers keep its hardware address. They would otherwise report it as unreachable within seconds, whereas a
    routed network drops the packets in silence.
    """
    others = [host for host in running_workers() if host != worker]
    neighbour = (address(worker), "dev", "eth0")
    hardware_address = execute(worker, "cat", "/sys/class/net/eth0/address")
    for host in others:
        execute(host, "ip", "neighbour", "replace", *neighbour, "lladdr", hardware_address, "nud", "permanent")
    try:
        execute(worker, "ip", "link", "set", "eth0", "down")
        kill(worker)
        yield
    finally:
        for host in others:
            execute(host, "ip", "neighbour", "delete", *neighbour)
        start(worker)


def shut_down(worker: str, grace_seconds: int) -> str:
    """Stops a worker gracefully. Its pods stay bound to it. Returns a message if containers ignored SIGTERM."""
    message = execute(worker, "sh", "/opt/host/stop-pods.sh", str(grace_seconds))
    kill(worker)
    return message


def start(host: str) -> None:
    """Starts a host that was killed."""
    docker("start", container(host))


def network_namespace() -> str:
    """The path of the control plane's network namespace, from which pods and Services are reachable."""
    return f"/proc/{docker('inspect', '--format={{.State.Pid}}', container(CONTROL_PLANE))}/ns/net"


def log_tails(lines: int = 15) -> str:
    """The end of every host's logs, for a failure report."""
    parts = []
    for host in states():
        name, daemons = container(host), f"tail -n {lines} /var/log/kube*.log"
        for command in (("logs", f"--tail={lines}", name), ("exec", name, "sh", "-c", daemons)):
            done = subprocess.run(["docker", *command], capture_output=True, text=True, check=False)
            parts.append(f"--- {host}\n{done.stdout}{done.stderr}")
    return "\n".join(parts)


def remove(*hosts: str) -> None:
    """Deletes hosts with their /var."""
    if hosts:
        docker("rm", "--force", "--volumes", *map(container, hosts))


def remove_all() -> None:
    """Deletes this checkout's hosts, network and state directory. Images and downloads remain as caches."""
    remove(*states())
    if _network_owner() == str(STATE):
        docker("network", "rm", NETWORK)
    if STATE.exists():
        shutil.rmtree(STATE)
