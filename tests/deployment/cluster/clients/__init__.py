"""Runs many clients of one kind in a pod, with the Secret of the user app. The Service is their only endpoint.

==============  ==============================================================================
`go`            etcd's Go client, configured by the example in docs/connect.md
`go-keepalive`  the same with only the example's keepalive pings
`go-autosync`   the same with those pings and `AutoSyncInterval`
`go-defaults`   the same without any of those settings
`grpcio`        grpcio with the login and the options of the example in docs/connect.md
`plain`         that example without its options, and without a lease
`raftkv`        RaftKV's Python client with its defaults
==============  ==============================================================================
"""

from __future__ import annotations

import json
import shutil
import tempfile
import uuid
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path

from tests.deployment.cluster import hosts
from tests.deployment.cluster.setup import VERSION
from tests.deployment.e2e.kube import START_SECONDS
from tests.deployment.e2e.trials import Trial
from tests.support.connection_guide import BINDING, go_example, grpcio_example
from tools import golang

_SOURCES = Path(__file__).parent


@dataclass(frozen=True)
class Outcome:
    """The result of one client."""

    puts: int
    """The number of acknowledged puts."""
    errors: dict[str, int]
    """Failed puts by their error."""
    longest_gap_seconds: float
    """The longest time in which no put was acknowledged. Zero for an idle client."""
    works: bool
    """Whether a last request succeeded."""
    holds_lease: bool
    """Whether both the client and the cluster still had the client's lease and lock at the end."""


@dataclass
class Clients:
    """The clients in one pod."""

    address: str
    """The pod's IP address."""
    outcomes: list[Outcome] = field(default_factory=list)

    def errors(self) -> dict[str, int]:
        """Returns the failed puts of all clients by their error."""
        return dict(sum((Counter(outcome.errors) for outcome in self.outcomes), Counter()))


def go_binary() -> Path:
    """Returns the Go clients, compiled with the guide's example. Raises `PackageUnavailable`."""
    example = go_example().replace("func main()", "func example()")
    return golang.binary("service-clients", {"example.go": example, "main.go": (_SOURCES / "clients.go").read_text()})


def _install(kind: str, directory: Path) -> list[str]:
    """Copies the program to a directory that the pod has at /clients. Returns its command."""
    directory.chmod(0o755)
    if kind.startswith("go"):
        shutil.copy(go_binary(), directory / "clients")
        return ["/clients/clients"]
    shutil.copy(_SOURCES / "clients.py", directory)
    shutil.copytree(hosts.ROOT / "client" / "raftkv_client", directory / "raftkv_client")
    (directory / "grpcio_example.py").write_text(grpcio_example())
    return ["python", "/clients/clients.py"]


@contextmanager
def client_pod(
    trial: Trial, kind: str, *, writers: int, idle: int = 0, ttl_seconds: int = 0, host: str = ""
) -> Iterator[Clients]:
    """Runs the clients during the block. Idle clients only renew their leases. The outcomes are added afterwards."""
    kubectl, name = trial.kubectl, f"{kind}-{uuid.uuid4().hex[:6]}"

    def lines(beginning: str) -> list[str]:
        return [line for line in kubectl.run("logs", name).splitlines() if line.startswith(beginning)]

    with tempfile.TemporaryDirectory(dir=hosts.VOLUMES) as directory:
        flags = {"kind": kind, "writers": writers, "idle": idle, "ttl": ttl_seconds}
        container = {
            "name": "clients",
            "image": f"raftkv-node:{VERSION}",
            "command": [*_install(kind, Path(directory)), *(f"--{flag}={value}" for flag, value in flags.items())],
            "volumeMounts": [{"name": "clients", "mountPath": "/clients"}, {"name": "user", "mountPath": BINDING}],
            "resources": {"requests": {"cpu": "100m"}},
        }
        volumes = [
            {"name": "clients", "hostPath": {"path": f"/mnt/volumes/{Path(directory).name}", "type": "Directory"}},
            {"name": "user", "secret": {"secretName": f"{trial.name}-user-app"}},
        ]
        spec = {"restartPolicy": "Never", "nodeName": host, "containers": [container], "volumes": volumes}
        kubectl.create({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": spec})
        try:
            trial.wait(f"the clients in {name}", lambda: bool(lines("ready")), START_SECONDS)
            trial.wait(f"the address of {name}", lambda: bool(kubectl.get("pod", name)["status"]["podIP"]))
            clients = Clients(kubectl.get("pod", name)["status"]["podIP"])
            yield clients
            # The shell may exit with the container.
            kubectl.run("exec", name, "--", "sh", "-c", "kill 1", check=False)
            trial.wait(f"the report of {name}", lambda: bool(lines("[{")), START_SECONDS)
            clients.outcomes = [Outcome(**fields) for fields in json.loads(lines("[{")[0])]
        finally:
            print(name, kubectl.run("logs", name, check=False))
            kubectl.run("delete", "pod", name, "--wait=false")
