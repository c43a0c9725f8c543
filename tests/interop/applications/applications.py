"""Runs an application on a three-member cluster whose leader is killed: ``make clients ONLY=coredns``.

    python -m tests.interop.applications.applications DIRECTORY NAME

``run.py`` starts this module in its own network namespace, where the fixed ports are free and no other host is
reachable. Telemetry and update checks are disabled too.
"""

from __future__ import annotations

import http.client
import json
import random
import socket
import struct
import subprocess
import sys
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from functools import partial
from pathlib import Path
from typing import NamedTuple

import grpc
from raftkv_node.pb import rpc_pb2, rpc_pb2_grpc

from tests.interop.applications.suites import ETCD3GW
from tests.support.polling import wait_until
from tests.support.server.processes import Cluster, channel, cluster
from tools.conda import installed

PORT = 8053
WRITERS = 4
PUTS_PER_WRITER = 200


@contextmanager
def running(directory: Path, *command: str | Path) -> Iterator[Path]:
    """Runs an application, and yields the file with its output. Prints the end of the output after a failure."""
    output = directory / "output"
    with (
        output.open("wb") as file,
        subprocess.Popen(command, cwd=directory, env={"HOME": str(directory)}, stdout=file, stderr=file) as process,
    ):
        try:
            yield output
        except Exception:
            print(output.read_text(errors="replace")[-3000:])
            raise
        finally:
            process.kill()


def member_kills(store: Cluster) -> Iterator[int]:
    """Yields a step number with all members running, and then while each member is down, the leader first.

    Whichever member an application is connected to, it therefore loses that connection.
    """
    yield 0
    leader = store.leader()
    for step, member in enumerate(sorted(store.members, key=lambda one: one is not leader), 1):
        member.kill()
        store.wait_healthy()
        yield step
        member.start()
        store.wait_healthy()


def put(store: Cluster, key: str, value: str) -> None:
    """Writes a key through any running member, and retries during an election."""

    def succeeds() -> bool:
        with channel(next(one for one in store.members if one.running).endpoint) as connection:
            try:
                request = rpc_pb2.PutRequest(key=key.encode(), value=value.encode())
                rpc_pb2_grpc.KVStub(connection).Put(request, timeout=10)
            except grpc.RpcError:
                return False
        return True

    wait_until(f"put of {key}", succeeds)


def read_prefix(store: Cluster, prefix: str) -> rpc_pb2.RangeResponse:
    request = rpc_pb2.RangeRequest(key=prefix.encode(), range_end=prefix.encode() + b"\xff")
    with channel(store.leader().endpoint, ("grpc.max_receive_message_length", -1)) as connection:
        return rpc_pb2_grpc.KVStub(connection).Range(request, timeout=60)


def responds(status: int, method: str, path: str, body: bytes | None = None, containing: bytes = b"") -> bool:
    """Returns whether the application answers an HTTP request with this status and content."""
    with closing(http.client.HTTPConnection("127.0.0.1", PORT, timeout=20)) as connection:
        try:
            connection.request(method, path, body)
            response = connection.getresponse()
            return response.status == status and containing in response.read()
        except OSError:
            return False


def resolves(name: str, address: str) -> bool:
    """Returns whether the application answers a DNS query with exactly this A record."""
    labels = b"".join(bytes([len(label)]) + label.encode() for label in name.split("."))
    with socket.socket(type=socket.SOCK_DGRAM) as udp:
        udp.settimeout(2)
        udp.sendto(struct.pack(">6H", 1, 0, 1, 0, 0, 0) + labels + struct.pack(">BHH", 0, 1, 1), ("127.0.0.1", PORT))
        try:
            response = udp.recv(512)
        except TimeoutError:
            return False
    return response[6:8] == b"\0\1" and response.endswith(socket.inet_aton(address))


def coredns(binaries: Path, directory: Path, store: Cluster) -> None:
    """CoreDNS serves each change of a record. This version uses etcd's Go client 3.5.0."""
    endpoints = " ".join(f"http://{one.endpoint}" for one in store.members)
    (directory / "Corefile").write_text(
        f"test:{PORT} {{\nbind 127.0.0.1\nerrors\netcd {{\nendpoint {endpoints}\n}}\n}}"
    )
    with running(directory, binaries / "coredns"):
        for step in member_kills(store):
            address = f"127.0.1.{step}"
            put(store, "/skydns/test/web", json.dumps({"host": address}))
            wait_until(f"record {address}", partial(resolves, "web.test", address))


def traefik(binaries: Path, directory: Path, store: Cluster) -> None:
    """Traefik's watch applies each change of a route."""
    put(store, "traefik/http/routers/web/service", "ping@internal")
    flags = (
        *("--global.checknewversion=false", "--global.sendanonymoususage=false"),
        *(f"--entrypoints.web.address=127.0.0.1:{PORT}", "--ping.manualrouting=true"),
        f"--providers.etcd.endpoints={','.join(one.endpoint for one in store.members)}",
    )
    with running(directory, binaries / "traefik", *flags):
        for step in member_kills(store):
            put(store, "traefik/http/routers/web/rule", f"Path(`/{step}`)")
            wait_until(f"route /{step}", partial(responds, 200, "GET", f"/{step}"))
            assert responds(404, "GET", f"/{step - 1}")


def seaweedfs(binaries: Path, directory: Path, store: Cluster) -> None:
    """A SeaweedFS filer stores its metadata in the cluster, and returns every file that it has accepted."""
    servers = ",".join(one.endpoint for one in store.members)
    (directory / "filer.toml").write_text(f'[etcd]\nenabled = true\nservers = "{servers}"\nkey_prefix = "weed"\n')
    flags = ("-master.telemetry=false", "-ip=127.0.0.1", "-dir=.", "-master.volumeSizeLimitMB=8", "-volume.max=32")
    files: dict[str, bytes] = {}
    with running(directory, binaries / "weed", "server", *flags, "-filer", f"-filer.port={PORT}"):
        for step in member_kills(store):
            for path in (f"/files/{step}-{number}" for number in range(10)):
                files[path] = random.Random(path).randbytes(20_000)
                wait_until(f"upload of {path}", partial(responds, 201, "PUT", path, files[path]))
            for path, content in files.items():
                assert responds(200, "GET", path, containing=content), path
    assert read_prefix(store, "weed/files").count == len(files)


def etcd3gw_watch(binaries: Path, directory: Path, store: Cluster) -> None:
    """etcd3gw receives every event of concurrent writers. It never reconnects, so it watches a follower."""
    leader = store.leader()
    follower = next(one for one in store.members if one is not leader)

    def write(writer: int) -> None:
        for number in range(PUTS_PER_WRITER):
            if (writer, number) == (0, PUTS_PER_WRITER // 2):
                leader.kill()
            put(store, f"watched/{writer}/{number}", "x" * (10 if number % 10 else 13_000 * (writer + 1)))

    script = Path(__file__).with_name("etcd3gw_watcher.py")
    with running(directory, binaries / "python", script, str(follower.client_port), "watched/") as output:
        put(store, "watched/first", "x")
        wait_until("first event", lambda: bool(output.read_text()))
        with ThreadPoolExecutor(WRITERS) as pool:
            list(pool.map(write, range(WRITERS)))
        stored = read_prefix(store, "watched/")
        revisions = range(2, stored.header.revision + 1)  # A retried put may have been applied twice.
        wait_until("last event", lambda: output.read_text().count("\n") >= len(revisions))
        events = [tuple(map(int, line.split())) for line in output.read_text().splitlines()]
        assert [revision for revision, _ in events] == list(revisions)
        assert {(kv.mod_revision, len(kv.value)) for kv in stored.kvs} <= set(events)


def _install_etcd3gw() -> Path:
    ETCD3GW.prepare()
    return ETCD3GW.python.parent


class Application(NamedTuple):
    """An application and the scenario that tests it."""

    install: Callable[[], Path]
    """Returns the directory of the binaries. Only the first call requires a network."""
    scenario: Callable[[Path, Path, Cluster], None]


APPLICATIONS = {
    "coredns": Application(partial(installed, "coredns=1.8.4"), coredns),
    "traefik": Application(partial(installed, "traefik=3.7.1"), traefik),
    "seaweedfs": Application(partial(installed, "seaweedfs=4.18"), seaweedfs),
    "etcd3gw-watch": Application(_install_etcd3gw, etcd3gw_watch),
}


def main(directory: Path, application: Application) -> None:
    with cluster(directory, 3, "adr") as store:
        application.scenario(application.install(), directory, store)
    print("    passed")


if __name__ == "__main__":
    main(Path(sys.argv[1]), APPLICATIONS[sys.argv[2]])
