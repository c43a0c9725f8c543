"""The events during which a steady client counts its failed requests. Both stores run the same steps."""

from __future__ import annotations

import os
import shutil
import signal
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, nullcontext, suppress
from dataclasses import dataclass, field
from functools import partial

from raftkv_node.pb import rpc_pb2, rpc_pb2_grpc

from benchmarks.restarts.grpcio_load import grpcio_load
from benchmarks.restarts.hosts import Host
from benchmarks.security import PASSWORD, USER, Security
from tests.support.polling import wait_until
from tests.support.server.processes import START_SECONDS
from tests.support.steady_client import Report, steady_load

LOGINS = 400
LOGIN_SECONDS = 15
_MARGIN_SECONDS = 0.5
"""The load starts this long before an event, and continues this long after it."""
_FAULT_SECONDS = 6.0
"""The duration of a fault from which the member cannot recover."""
_RECONNECT_SECONDS = 1.5
"""Time for gRPC's backoff to expire, so that the client also uses the restarted member."""
_RESETS = 10
_RESET_INTERVAL_SECONDS = 0.4
_LINK_MEGABITS = 20
_LATE_DIAL_SECONDS = 4.0
_CATCH_UP_SECONDS = 180
_LARGE_VALUE_BYTES = 100_000
_VOLUME_BYTES = 256 << 20


@dataclass
class Trial:
    """A healthy cluster, and the results of one event."""

    leader: Host
    followers: list[Host]
    security: Security
    scale: float
    report: Report = field(default_factory=Report)
    figures: dict[str, float] = field(default_factory=dict)
    """Measurements that only this event has."""

    @property
    def members(self) -> list[Host]:
        return [*self.followers, self.leader]

    @property
    def login(self) -> tuple[str, str]:
        """The flags with which the Go client connects."""
        return f"-cacert={self.security.ca_file}", f"-user={USER}:{PASSWORD}"

    @contextmanager
    def load(self, members: Sequence[Host], *flags: str, grpcio: bool = False) -> Iterator[None]:
        """Runs a client that lists these members' endpoints."""
        endpoints = ",".join(member.endpoint for member in members)
        client = grpcio_load(endpoints, self.security) if grpcio else steady_load(endpoints, *self.login, *flags)
        with client as self.report:
            time.sleep(_MARGIN_SECONDS)
            yield
            time.sleep(_MARGIN_SECONDS)

    def write(self, megabytes: float) -> None:
        """Writes incompressible values through the leader."""
        with self.security.channel(self.leader.endpoint) as connection:
            stub = rpc_pb2_grpc.KVStub(connection)
            for number in range(round(megabytes * 1e6 * self.scale / _LARGE_VALUE_BYTES)):
                request = rpc_pb2.PutRequest(key=b"large/%d" % number, value=os.urandom(_LARGE_VALUE_BYTES))
                stub.Put(request, timeout=START_SECONDS)


def _wait_healthy(*members: Host) -> None:
    for member in members:
        wait_until(f"healthy {member.name}", member.healthy, _CATCH_UP_SECONDS, interval_seconds=0.2)


def _lose_leader(trial: Trial, number: int = signal.SIGKILL) -> None:
    """The client lists only followers, because no store can answer a request that was sent to the lost process."""
    with trial.load(trial.followers):
        trial.leader.signal(number)
        time.sleep(_MARGIN_SECONDS)  # Polling would compete with a fast election for the CPUs.
        wait_until("a new leader", lambda: any(one.leads() for one in trial.followers), interval_seconds=0.3)


def _restart_one(trial: Trial, *, leader: bool = False, grpcio: bool = False) -> None:
    member = trial.leader if leader else trial.followers[0]
    with trial.load([member] if grpcio else trial.members, grpcio=grpcio):
        member.stop()
        member.start()
        _wait_healthy(member)
        time.sleep(_RECONNECT_SECONDS)


def _restart_beside_dead_member(trial: Trial) -> None:
    dead, member = trial.followers
    dead.kill()
    with trial.load([trial.leader], "-reconnect=20ms"):
        member.stop()
        member.start()
        _wait_healthy(member, trial.leader)


def _reset(trial: Trial, *, leader: bool = False) -> None:
    member, connections = trial.leader if leader else trial.followers[0], 0
    with trial.load([trial.followers[0]]):
        for _ in range(_RESETS):
            connections += member.reset_peer_connections()
            time.sleep(_RESET_INTERVAL_SECONDS)
    if not connections:
        raise RuntimeError("`ss -K` reset no connection; it requires a kernel with CONFIG_INET_DIAG_DESTROY")


def _restart_all(trial: Trial) -> None:
    """The client reconnects quickly, because gRPC's backoff would round the gap up to 1, 2.6 or 5.2 seconds."""
    with trial.load(trial.members, "-reconnect=20ms"):
        for member in trial.members:
            member.signal(signal.SIGKILL)
        for member in trial.members:
            member.wait()
            member.start()
        _wait_healthy(*trial.members)


def _return_without_peers(trial: Trial) -> None:
    member = trial.followers[0]
    member.stop()
    member.cut_peer_link()
    with trial.load(trial.members):
        member.start()
        wait_until("the client port", member.listens)
        time.sleep(_FAULT_SECONDS)


def _catch_up(trial: Trial, megabytes: int, *, late_dial: bool = False) -> None:
    member = trial.followers[0]
    member.stop()
    trial.write(megabytes)
    member.limit_peer_link(_LINK_MEGABITS)
    before = member.received_peer_bytes()
    with trial.load(trial.members):
        with trial.leader.unable_to_dial(member) if late_dial else nullcontext():
            member.start()
            wait_until("the client port", member.listens)
            time.sleep(_LATE_DIAL_SECONDS)
        _wait_healthy(member)
    trial.figures["sent"] = member.received_peer_bytes() - before


def _log_in(trial: Trial) -> None:
    member, clients = trial.leader, max(1, round(LOGINS * trial.scale))
    flags = (*trial.login, f"-logins={clients}")
    with steady_load(member.endpoint, *flags, linger_seconds=LOGIN_SECONDS) as trial.report:
        pass
    trial.figures["left"] = clients - trial.report.succeeded.get("login", 0)


def _fill_volume(trial: Trial, *, grpcio: bool = False) -> None:
    """The full member is the first endpoint, which grpcio prefers."""
    directory = trial.followers[0].data_dir
    with trial.load(trial.members, grpcio=grpcio), (directory / "filler").open("ab") as filler:
        deadline = time.monotonic() + _FAULT_SECONDS
        while time.monotonic() < deadline:
            with suppress(OSError):  # No space is left, or the member has just used some.
                os.posix_fallocate(filler.fileno(), filler.seek(0, os.SEEK_END), shutil.disk_usage(directory).free)
            trial.write(0.5)  # uses up the space that the member has preallocated
            time.sleep(0.1)


@dataclass(frozen=True)
class Event:
    """An event, and the cluster that it requires."""

    title: str
    run: Callable[[Trial], None]
    rounds: int = 1
    """The maximum number of rounds in `make bench`."""
    members: int = 3
    volume_bytes: int = 0
    """If set, each data directory is a tmpfs of this size."""


EVENTS = {
    "kill-leader": Event("the leader of three is killed", _lose_leader, 3),
    "kill-leader-5": Event("the leader of five is killed", _lose_leader, 3, members=5),
    "freeze-leader": Event("the leader freezes", partial(_lose_leader, number=signal.SIGSTOP), 3),
    "freeze-leader-5": Event("the leader of five freezes", partial(_lose_leader, number=signal.SIGSTOP), 3, members=5),
    "stop-leader": Event("the leader restarts after SIGTERM", partial(_restart_one, leader=True), 2),
    "stop-follower": Event("a follower restarts after SIGTERM", _restart_one, 2),
    "stop-grpcio": Event("the only endpoint of plain grpcio restarts", partial(_restart_one, grpcio=True), 3),
    "reset": Event(f"a follower's peer connections are reset {_RESETS} times", _reset),
    "reset-leader": Event(f"the leader's peer connections are reset {_RESETS} times", partial(_reset, leader=True)),
    "second-member": Event("a member restarts while another of three is down", _restart_beside_dead_member),
    "lone-member": Event("a lone member is killed and restarts", _restart_all, 3, members=1),
    "whole-cluster": Event("all members are killed and restart", _restart_all, 3),
    "no-peers": Event("a restarted member cannot reach its peers", _return_without_peers),
    "slow-return": Event("a restarted member catches up on 40 MB", partial(_catch_up, megabytes=40)),
    "late-dial": Event(
        "a member catches up on 30 MB, and the leader connects late", partial(_catch_up, megabytes=30, late_dial=True)
    ),
    "logins": Event(f"{LOGINS} clients log in at once", _log_in),
    "full-volume": Event("a follower's volume stays full", _fill_volume, volume_bytes=_VOLUME_BYTES),
    "full-grpcio": Event(
        "plain grpcio prefers a follower whose volume stays full",
        partial(_fill_volume, grpcio=True),
        volume_bytes=_VOLUME_BYTES,
    ),
}
