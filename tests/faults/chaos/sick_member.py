"""Checks M20 with etcd's Go client: its puts, watches and locks leave a member whose disk stays full or frozen.

Each kind of client runs twice: with all endpoints, and with a single address that first leads to the sick member.
"""

from __future__ import annotations

import itertools
import os
import select
import socket
import socketserver
import subprocess
import threading
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

from raftkv_node.pb import rpc_pb2, rpc_pb2_grpc
from raftkv_node.server.runtime.conditions import CANNOT_FOLLOW

from tests.faults.chaos.api_clients import configure
from tests.faults.chaos.disks import DiskFault
from tests.faults.chaos.load import Record
from tests.faults.chaos.members import HEAL_SECONDS, PASSWORD, ChaosCluster, ChaosMember, log_in, retry_until
from tests.faults.chaos.schedule import Kind
from tests.support.server.etcd_process import etcd_programs

SICKNESSES = {Kind.DISK_FULL: DiskFault(free_bytes=0), Kind.DISK_STALLED: DiskFault(stalled=True)}
PUTS = 10
FILLER_BYTES = 1 << 20


@contextmanager
def single_address(members: list[ChaosMember]) -> Iterator[str]:
    """Yields an address that assigns its connections to the members in turn, like a Service without readiness."""
    ports = itertools.cycle([member.client_port for member in members])

    def forward(client: socket.socket, *_: object) -> None:
        with suppress(OSError), socket.create_connection(("127.0.0.1", next(ports))) as member:
            ends, poll = {client.fileno(): (client, member), member.fileno(): (member, client)}, select.poll()
            for descriptor in ends:
                poll.register(descriptor, select.POLLIN)
            while True:
                source, target = ends[poll.poll()[0][0]]
                if not (data := source.recv(1 << 16)):
                    return
                target.sendall(data)

    with socketserver.ThreadingTCPServer(("127.0.0.1", 0), forward) as server:
        server.daemon_threads = True
        threading.Thread(target=server.serve_forever, args=(0.05,), daemon=True).start()
        try:
            yield f"127.0.0.1:{server.server_address[1]}"
        finally:
            server.shutdown()


class Etcdctl:
    """Runs etcdctl against a cluster. `stack` ends the processes."""

    def __init__(self, cluster: ChaosCluster, stack: ExitStack) -> None:
        self._stack = stack
        self._outputs = (cluster.root / f"etcdctl-{number}" for number in itertools.count())
        self._command = [str(etcd_programs() / "etcdctl"), "--dial-timeout=30s", "--command-timeout=30s"]
        self._command += cluster.certificates.client_arguments("--") if cluster.certificates else []
        self._command += [f"--user=root:{PASSWORD}"] if cluster.epoch.auth else []

    def start(self, endpoints: str, *arguments: str) -> tuple[subprocess.Popen[bytes], Path]:
        """Returns the process and the file that receives its output."""
        output = next(self._outputs)
        with output.open("wb") as file:
            command = [*self._command, f"--endpoints={endpoints}", *arguments]
            process = self._stack.enter_context(subprocess.Popen(command, stdout=file, stderr=file, env={}))
        self._stack.callback(process.kill)
        return process, output

    def run(self, endpoints: str, *arguments: str) -> str:
        process, output = self.start(endpoints, *arguments)
        assert process.wait(HEAL_SECONDS) == 0, f"etcdctl {arguments} failed: {output.read_text()}"
        return output.read_text()


def _await_output(text: str, *clients: tuple[subprocess.Popen[bytes], Path]) -> None:
    def has_text() -> bool:
        for process, output in clients:
            assert not process.poll(), f"{process.args} failed: {output.read_text()}"
        return all(text in output.read_text() for _, output in clients)

    retry_until(f"output {text!r} of etcdctl", has_text)


def _write_until_left_behind(sick: ChaosMember, healthy: ChaosMember, token: tuple[tuple[str, str], ...]) -> None:
    """Fills the sick member's buffers, with transactions that store nothing and so reach no quota."""
    filler = rpc_pb2.TxnRequest(failure=[{"request_put": {"key": b"filler", "value": os.urandom(FILLER_BYTES)}}])
    with healthy.open_channel() as writer, sick.open_channel() as observer:

        def is_left_behind() -> bool:
            rpc_pb2_grpc.KVStub(writer).Txn(filler, HEAL_SECONDS, token)
            status = rpc_pb2_grpc.MaintenanceStub(observer).Status(rpc_pb2.StatusRequest(), HEAL_SECONDS, token)
            return CANNOT_FOLLOW.message in status.errors

        retry_until(f"release of the clients of {sick.name}", is_left_behind, 2 * HEAL_SECONDS)


def check_sick_member(cluster: ChaosCluster, kind: Kind, is_leader: bool) -> str:
    """Makes one member of a new cluster sick. Returns a line for the log, or raises `AssertionError`."""
    configure(cluster, Record())
    sick, healthy, *_ = members = sorted(cluster.members, key=lambda member: member.leads() != is_leader)
    assert sick.disk is not None
    with sick.open_channel() as line:
        token = log_in(line, "root", HEAL_SECONDS)
    with ExitStack() as stack:
        etcdctl = Etcdctl(cluster, stack)

        def routes() -> tuple[str, str]:
            return ",".join(member.endpoint for member in members), stack.enter_context(single_address(members))

        holder = etcdctl.start(healthy.endpoint, "lock", "--ttl=600", "lock")
        _await_output("lock/", holder)
        waiters = [etcdctl.start(route, "lock", "--ttl=600", "lock", "/bin/echo", "acquired") for route in routes()]
        retry_until("waiters", lambda: etcdctl.run(sick.endpoint, "get", "--prefix", "lock").count("lock/") == 3)
        watchers = [etcdctl.start(route, "watch", "--rev=1", "watched") for route in routes()]
        etcdctl.run(healthy.endpoint, "put", "watched", "value-before")
        _await_output("value-before", *watchers)
        with sick.disk.inject(SICKNESSES[kind]):
            began = time.monotonic()
            _write_until_left_behind(sick, healthy, token)
            seconds = time.monotonic() - began
            for number, route in enumerate(route for _ in range(PUTS // 2) for route in routes()):
                etcdctl.run(route, "put", "watched", f"value-{number}")
            _await_output(f"value-{PUTS - 1}", *watchers)
            assert all(output.read_text().count("value-") == PUTS + 1 for _, output in watchers), "a put was repeated"
            holder[0].terminate()
            _await_output("acquired", *waiters)
            assert (sick.get("/livez")[0], sick.get("/readyz")[0]) == (200, 503)
        cluster.wait_healthy()
        etcdctl.run(sick.endpoint, "put", "watched", "after")
    return f"{kind}: {sick.name} released its clients after {seconds:.1f} s"
