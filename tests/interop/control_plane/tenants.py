"""Hosted control planes: 20 tenants share one cluster, each with a user, a prefix and a quota.

One tenant is a real Kubernetes API server, one floods the cluster, and one fills its quota. One writes 100 times a
second through `raftkv bench`, which measures its latency. The other 16 write slowly and remember every acknowledged
write. `test_tenants.py` asserts the correctness of a run, and `make bench ROWS=tenants` prints its latencies.
"""

from __future__ import annotations

import itertools
import json
import signal
import subprocess
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Any

import grpc
from raftkv_node.pb import admin_pb2, admin_pb2_grpc, rpc_pb2

from tests.interop.control_plane.control_plane import START_SECONDS, ApiServer, running
from tests.support.engine.certificates import CertificateAuthority
from tests.support.machine import free_ports
from tests.support.server.etcd_process import EtcdProcess
from tests.support.server.processes import RAFTKV, Cluster, NodeProcess, cluster
from tests.support.server.users import READ, READWRITE, SECONDS, Client, add_user, enable, grant

KUBERNETES, FLOODER, FILLER, MEASURED = "kubernetes", "flooder", "filler", "measured"
STEADY = tuple(f"tenant{number:02}" for number in range(16))
TENANTS = (KUBERNETES, FLOODER, FILLER, MEASURED, *STEADY)
MAX_BYTES, MAX_KEYS, FILLER_MAX_KEYS = 64 << 20, 20_000, 5
FLOOD_KEYS = 5000
FLOODS = {
    "puts": ("put", "--clients=1000", "--conns=10"),
    "ranges": ("range", "--limit=0", "--no-fill", "--clients=16", "--conns=4"),
}
WRITE_INTERVAL_SECONDS = 0.2
CONFIG_MAPS = "/api/v1/namespaces/default/configmaps"
_FLOOD_SHAPE = (f"--key-space-size={FLOOD_KEYS}", "--val-size=1024")


def prefix(tenant: str) -> bytes:
    return f"/tenants/{tenant}/".encode()


def prefix_end(tenant: str) -> bytes:
    return f"/tenants/{tenant}0".encode()


@dataclass
class EtcdWithTlsPort(EtcdProcess):
    """An etcd member with a second client port, because etcd serves either TLS or plaintext on each."""

    tls_endpoint: str = field(default_factory=lambda: f"127.0.0.1:{free_ports(1)[0]}")

    def command(self) -> list[str]:
        urls = f"--listen-client-urls=http://{self.endpoint},https://{self.tls_endpoint}"
        return [*super().command(), urls, "--log-level=error"]


class AuditedMember(NodeProcess):
    """A RaftKV member that records the writes of the tenant that fills its quota."""

    def command(self) -> list[str]:
        audit = (f"--audit-log-path={self.folder / 'audit.log'}", f"--audit-write-prefixes={prefix(FILLER).decode()}")
        return [*super().command(), "--client-tls=both", *audit]


@dataclass
class Writes:
    """The writes of one tenant that are made from this process."""

    acknowledged: list[str] = field(default_factory=list)
    errors: list[str] = field(default_factory=list)
    numbers: Iterator[int] = field(default_factory=itertools.count)


@dataclass
class Phase:
    """The measurements of one phase. The reports are those of `raftkv bench --json`."""

    measured: dict[str, Any]
    flooder: dict[str, Any] = field(default_factory=dict)


class Tenants:
    """The running cluster, its API server, and a logged-in client for each tenant."""

    def __init__(self, members: Cluster, root: Client, api: ApiServer) -> None:
        self.cluster, self.root, self.api = members, root, api
        self.flood_wrapper: Sequence[str] = ()
        """A command that runs the flooder's load generator, for example with a lower priority."""
        spread = zip(TENANTS, itertools.cycle(members.members))
        self.clients = {tenant: Client(member).log_in(tenant) for tenant, member in spread}
        self.writes = {tenant: Writes() for tenant in (KUBERNETES, FILLER, *STEADY)}
        self._bench(FLOODER, "put", f"--total={FLOOD_KEYS}", "--sequential-keys", *_FLOOD_SHAPE)

    def quiet(self, seconds: float) -> Phase:
        """Runs the well-behaved tenants alone."""
        return self._measure(seconds, (KUBERNETES, *STEADY))

    def contended(self, flood: str, seconds: float) -> Phase:
        """Runs all tenants together."""
        command = self._command(FLOODER, *FLOODS[flood], *_FLOOD_SHAPE, "--duration=1h", "--progress")
        with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as flooder:
            try:
                assert flooder.stderr is not None
                first_progress_line = flooder.stderr.readline()
                assert flooder.poll() is None, first_progress_line
                phase = self._measure(seconds, tuple(self.writes))
                flooder.send_signal(signal.SIGINT)
                phase.flooder = json.loads(flooder.communicate(timeout=START_SECONDS)[0])
            finally:
                flooder.kill()
        return phase

    def write(self, tenant: str) -> bool:
        """Creates the tenant's next key or ConfigMap, and notes the outcome. Returns True if it was acknowledged."""
        writes = self.writes[tenant]
        name = f"item-{next(writes.numbers):06}"
        error = ""
        if tenant == KUBERNETES:
            status, response = self.api.call("POST", CONFIG_MAPS, {"metadata": {"name": name}, "data": {"a": name}})
            error = "" if status == 201 else f"{status}: {response}"
        else:
            try:
                self.clients[tenant].kv.Put(rpc_pb2.PutRequest(key=prefix(tenant) + name.encode(), value=name.encode()))
            except grpc.RpcError as failure:
                error = f"{failure.code().name}: {failure.details()}"
        (writes.errors if error else writes.acknowledged).append(error or name)
        return not error

    def _measure(self, seconds: float, writers: Sequence[str]) -> Phase:
        with _repeating([partial(self.write, tenant) for tenant in writers]):
            load = ("put", "--rate=100", "--clients=100", "--key-space-size=1000", f"--duration={seconds}s")
            return Phase(self._bench(MEASURED, *load))

    def _command(self, tenant: str, *arguments: str) -> list[str]:
        endpoints = ",".join(member.endpoint for member in self.cluster.members)
        identity = (f"--user={tenant}:pw", f"--key-prefix={prefix(tenant).decode()}")
        wrapper = self.flood_wrapper if tenant == FLOODER else ()
        return [*wrapper, RAFTKV, "bench", *arguments, f"--endpoints={endpoints}", *identity, "--json"]

    def _bench(self, tenant: str, *arguments: str) -> dict[str, Any]:
        result = subprocess.run(self._command(tenant, *arguments), capture_output=True, text=True, check=False)
        assert result.stdout, result.stderr
        report: dict[str, Any] = json.loads(result.stdout)
        return report


@contextmanager
def _repeating(actions: Sequence[Callable[[], object]]) -> Iterator[None]:
    """Repeats each action on its own thread, at least once. The threads' first runs are spread over one interval."""
    stop = threading.Event()

    def repeat(action: Callable[[], object], delay_seconds: float) -> None:
        time.sleep(delay_seconds)
        action()
        while not stop.wait(WRITE_INTERVAL_SECONDS):
            action()

    threads = [
        threading.Thread(target=repeat, args=(action, WRITE_INTERVAL_SECONDS * number / len(actions)))
        for number, action in enumerate(actions)
    ]
    for thread in threads:
        thread.start()
    try:
        yield
    finally:
        stop.set()
        for thread in threads:
            thread.join()


@contextmanager
def hosted_tenants(folder: Path, mode: str = "adr", etcd: Path | None = None) -> Iterator[Tenants]:
    """Starts three members and the API server, and creates the users and quotas.

    If `etcd` is set, the members run that binary and have no quotas. `mode` must then be "disk".
    """
    authority = CertificateAuthority(folder)
    server, client = authority.pair("server"), authority.pair(KUBERNETES)
    # An API server cannot log in with a password, so its certificate identifies it. The other tenants use plaintext.
    tls = ("--client-cert-auth", f"--trusted-ca-file={authority.file}")
    flags = (*tls, f"--cert-file={server.cert}", f"--key-file={server.key}", "--bcrypt-cost=4")
    with cluster(
        folder, 3, mode, flags, partial(EtcdWithTlsPort, programs=etcd.parent) if etcd else AuditedMember
    ) as members:
        root = enable(members.members[0])
        admin = admin_pb2_grpc.AdminStub(root.channel)
        for tenant in TENANTS:
            add_user(root, tenant, (READWRITE, prefix(tenant), prefix_end(tenant)))
            if etcd is None:
                max_keys = FILLER_MAX_KEYS if tenant == FILLER else MAX_KEYS
                quota = admin_pb2.Quota(prefix=prefix(tenant), max_bytes=MAX_BYTES, max_keys=max_keys)
                admin.SetQuota(quota, timeout=SECONDS, metadata=root.metadata)
        grant(root, KUBERNETES, READ, b"compact_rev_key")  # the API server reads this key outside its prefix
        storage = (
            f"--etcd-prefix={prefix(KUBERNETES).decode().rstrip('/')}",
            "--etcd-compaction-interval=0",  # compaction affects all tenants, and requires the root role
            *(f"--etcd-cafile={authority.file}", f"--etcd-certfile={client.cert}", f"--etcd-keyfile={client.key}"),
        )
        endpoints = [one.tls_endpoint if isinstance(one, EtcdWithTlsPort) else one.endpoint for one in members.members]
        api = ApiServer(folder / "api", [f"https://{endpoint}" for endpoint in endpoints], storage)
        with running(api):
            api.wait_ready()
            yield Tenants(members, root, api)
