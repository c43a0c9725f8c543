"""Runs third-party applications with the Secret of a default cluster, for `routine.py`.

``run.py`` provides a network namespace, where the fixed ports are free and no other host is reachable. Telemetry and
update checks are disabled too.
"""

from __future__ import annotations

import http.client
import json
import random
import socket
import struct
import subprocess
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import TypeAlias

import yaml
from raftkv_node.pb.rpc_pb2 import RangeRequest

from tests.interop.applications.default_cluster import DefaultCluster
from tests.interop.applications.patroni_members import Database
from tests.support.connection_guide import BINDING
from tests.support.manual import code_example

DNS_PORT, TRAEFIK_PORT, FILER_PORT, PATRONI_PORT = 8053, 8054, 8055, 8008
Check: TypeAlias = Callable[[int], None]
"""Attempts the step with this number once. It raises AssertionError if the program does not work, or not yet."""


@contextmanager
def running(directory: Path, *command: str | Path) -> Iterator[tuple[subprocess.Popen[str], Path]]:
    """Runs an application, and yields it with the file of its output. Prints the end of that file after a failure."""
    output, pipe, home = directory / "output", subprocess.PIPE, {"HOME": str(directory)}
    with (
        output.open("wb") as file,
        subprocess.Popen(command, cwd=directory, env=home, stdin=pipe, stdout=file, stderr=file, text=True) as process,
    ):
        try:
            yield process, output
        except Exception:
            print(output.read_text(errors="replace")[-3000:])
            raise
        finally:
            process.kill()


def responds(
    port: int, status: int, method: str, path: str, body: bytes | None = None, containing: bytes = b""
) -> bool:
    """Returns whether the application answers an HTTP request with this status and content."""
    with closing(http.client.HTTPConnection("127.0.0.1", port, timeout=20)) as connection:
        try:
            connection.request(method, path, body)
            response = connection.getresponse()
            return response.status == status and containing in response.read()
        except (OSError, http.client.HTTPException):
            return False


def resolves(name: str, address: str) -> bool:
    """Returns whether the application answers a DNS query with exactly this A record."""
    labels = b"".join(bytes([len(label)]) + label.encode() for label in name.split("."))
    with socket.socket(type=socket.SOCK_DGRAM) as udp:
        udp.settimeout(2)
        udp.sendto(
            struct.pack(">6H", 1, 0, 1, 0, 0, 0) + labels + struct.pack(">BHH", 0, 1, 1), ("127.0.0.1", DNS_PORT)
        )
        try:
            response = udp.recv(512)
        except TimeoutError:
            return False
    return response[6:8] == b"\0\1" and response.endswith(socket.inet_aton(address))


@contextmanager
def coredns(binaries: Path, directory: Path, cluster: DefaultCluster) -> Iterator[Check]:
    """CoreDNS serves each change of a record. This version uses etcd's Go client 3.5.0."""
    login = f"credentials {cluster.read('username')} {cluster.read('password')}"
    store = f"etcd {{\nendpoint {cluster.read('uri')}\ntls {cluster.ca_file}\n{login}\n}}"
    (directory / "Corefile").write_text(f"test:{DNS_PORT} {{\nbind 127.0.0.1\nerrors\n{store}\n}}")

    def check(step: int) -> None:
        cluster.put("/skydns/test/web", json.dumps({"host": f"127.0.1.{step}"}))
        assert resolves("web.test", f"127.0.1.{step}"), "the record is missing"

    with running(directory, binaries / "coredns"):
        yield check


@contextmanager
def traefik(binaries: Path, directory: Path, cluster: DefaultCluster) -> Iterator[Check]:
    """Traefik's watch applies each change of a route."""
    cluster.put("traefik/http/routers/web/service", "ping@internal")
    flags = (
        *("--global.checknewversion=false", "--global.sendanonymoususage=false"),
        *(f"--entrypoints.web.address=127.0.0.1:{TRAEFIK_PORT}", "--ping.manualrouting=true"),
        *(f"--providers.etcd.endpoints={cluster.service.endpoint}", f"--providers.etcd.tls.ca={cluster.ca_file}"),
        *(f"--providers.etcd.{key}={cluster.read(key)}" for key in ("username", "password")),
    )
    written = set()

    def check(step: int) -> None:
        if step not in written:  # A second write would hide a lost event.
            cluster.put("traefik/http/routers/web/rule", f"Path(`/{step}`)")
            written.add(step)
        assert responds(TRAEFIK_PORT, 200, "GET", f"/{step}"), "the route is missing"
        assert responds(TRAEFIK_PORT, 404, "GET", f"/{step - 1}"), "the previous route remains"

    with running(directory, binaries / "traefik", *flags):
        yield check


@contextmanager
def seaweedfs(binaries: Path, directory: Path, cluster: DefaultCluster) -> Iterator[Check]:
    """A SeaweedFS filer stores its metadata in the cluster, and returns every file that it has accepted."""
    settings = {"enabled": True, "servers": cluster.service.endpoint, "key_prefix": "weed"}
    settings |= {"tls_ca_file": str(cluster.ca_file), **{key: cluster.read(key) for key in ("username", "password")}}
    lines = "".join(f"{name} = {json.dumps(value)}\n" for name, value in settings.items())
    (directory / "filer.toml").write_text(f"[etcd]\n{lines}")
    flags = ("-master.telemetry=false", "-ip=127.0.0.1", "-dir=.", "-master.volumeSizeLimitMB=8", "-volume.max=32")
    files: dict[str, bytes] = {}

    def check(step: int) -> None:
        for path in (f"/files/{step}-{number}" for number in range(10)):
            content = random.Random(path).randbytes(20_000)
            assert path in files or responds(FILER_PORT, 201, "PUT", path, content), f"the upload of {path} failed"
            files[path] = content
        for path, content in files.items():
            assert responds(FILER_PORT, 200, "GET", path, containing=content), f"{path} is missing"
        with cluster.root() as root:
            stored = root.kv.Range(RangeRequest(key=b"weed/files", range_end=b"weed/filet", count_only=True))
        assert stored.count >= len(files), "the filer uses another store"

    with running(directory, binaries / "weed", "server", *flags, "-filer", f"-filer.port={FILER_PORT}"):
        yield check


def _patroni_environment(cluster: DefaultCluster) -> dict[str, str]:
    """Returns the variables that Kubernetes would set for the container in the manual."""
    environment = {}
    for variable in yaml.safe_load(code_example("docs/connect.md", "yaml", "PATRONI_ETCD3_"))["env"]:
        if "value" in variable:
            environment[variable["name"]] = variable["value"].replace(BINDING, str(cluster.secret))
        else:
            environment[variable["name"]] = cluster.read(variable["valueFrom"]["secretKeyRef"]["key"])
    return environment


@contextmanager
def patroni(_python: Path, directory: Path, cluster: DefaultCluster) -> Iterator[Check]:
    """Patroni runs a primary, stores each change of its configuration, and reads that change back."""
    database = Database("only", directory, 5432, PATRONI_PORT, {}, environment=_patroni_environment(cluster))
    applied = directory / "data" / "patroni.dynamic.json"

    def check(step: int) -> None:
        assert database.state().get("role") == "primary", "there is no primary"
        assert responds(PATRONI_PORT, 200, "PATCH", "/config", b'{"step": %d}' % step), "the change was rejected"
        assert applied.exists() and json.loads(applied.read_text()).get("step") == step, "the change is not applied"

    database.start()
    try:
        yield check
    finally:
        database.stop()
