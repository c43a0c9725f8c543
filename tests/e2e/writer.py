"""A client that continuously writes numbered keys and records the outcome of each write.

A write has one of two outcomes. An *acknowledged* write must persist forever. A *maybe* write (after an error, a
deadline or a broken connection) is either stored completely or not at all. No write is sent twice.
"""

from __future__ import annotations

import itertools
import threading
import time
from collections.abc import Callable
from dataclasses import dataclass, field

import grpc
from raftkv_node.pb import rpc_pb2, rpc_pb2_grpc

from tests.e2e.kube import CLIENT_PORT, ScenarioError

CHANNEL_OPTIONS = [
    ("grpc.initial_reconnect_backoff_ms", 50),
    # gRPC uses the minimum reconnect backoff as the timeout of a connection attempt.
    ("grpc.min_reconnect_backoff_ms", 2_000),
    ("grpc.max_reconnect_backoff_ms", 500),
    # A crashed host closes no connection. Without pings, a client would wait on that connection for many minutes.
    ("grpc.keepalive_time_ms", 10_000),
    ("grpc.keepalive_timeout_ms", 10_000),
]


LOST = "acknowledged"
"""The prefix of the message for a lost write."""
Connect = Callable[[str], grpc.Channel]
"""Creates a channel to HOST:PORT."""


class LostWritesError(ScenarioError):
    """A member lacks acknowledged writes, or has keys that were never written. ``lost`` counts the former."""

    def __init__(self, lost: int, message: str) -> None:
        super().__init__(message)
        self.lost = lost


def insecure_channel(address: str) -> grpc.Channel:
    """Returns a channel without TLS that has its own connection."""
    # Each caller gets its own connection, so that one broken connection does not affect the others.
    options = [("grpc.use_local_subchannel_pool", 1), ("grpc.max_receive_message_length", 64 << 20)]
    return grpc.insecure_channel(address, options=[*CHANNEL_OPTIONS, *options])


@dataclass
class History:
    """The writer's record: the values of acknowledged and maybe keys, and the times of the acknowledgements."""

    acknowledged: dict[str, str] = field(default_factory=dict)
    maybe: dict[str, str] = field(default_factory=dict)
    acknowledged_at: list[float] = field(default_factory=list)
    errors: dict[str, int] = field(default_factory=dict)
    prefix: str = "/numbered/"
    """The prefix of all of this writer's keys. No other client may use it."""
    served: dict[str, tuple[int, int]] = field(default_factory=dict)
    """Maps acknowledged keys to a cluster ID and a revision. The ID changes if the cluster is replaced."""

    def of_cluster(self, cluster_id: str, up_to_revision: int = 1 << 62) -> dict[str, str]:
        """Returns the writes that one cluster acknowledged up to a revision."""
        found = int(cluster_id, 16)
        return {
            key: value
            for key, value in self.acknowledged.items()
            if self.served[key][0] == found and self.served[key][1] <= up_to_revision
        }

    def longest_gap_seconds(self) -> float:
        """The longest time between two acknowledgements."""
        times = sorted(self.acknowledged_at)
        return max((b - a for a, b in itertools.pairwise(times)), default=0.0)


class Writer:
    """Threads that put numbered keys through one address until they are stopped."""

    def __init__(
        self,
        address: str,
        prefix: str = "/numbered/",
        threads: int = 4,
        deadline_seconds: float = 2,
        pause_seconds: float = 0,
        connect: Connect = insecure_channel,
    ) -> None:
        self.history = History(prefix=prefix)
        self._pause_seconds = pause_seconds
        self._address = address
        self._connect = connect
        self._prefix = prefix
        self._deadline_seconds = deadline_seconds
        self._lock = threading.Lock()
        self._next = 0
        self._stop = threading.Event()
        self._threads = [threading.Thread(target=self._write, daemon=True) for _ in range(threads)]

    def start(self) -> None:
        """Starts writing."""
        for thread in self._threads:
            thread.start()

    def stop(self) -> History:
        """Stops writing and returns the history."""
        self._stop.set()
        for thread in self._threads:
            thread.join(self._deadline_seconds + 10)
        return self.history

    def count(self) -> int:
        """Acknowledged writes so far."""
        return len(self.history.acknowledged)

    def _write(self) -> None:
        with self._connect(self._address) as channel:
            stub = rpc_pb2_grpc.KVStub(channel)
            while not self._stop.is_set():
                with self._lock:
                    number, self._next = self._next, self._next + 1
                self._put(stub, f"{self._prefix}{number:08d}", f"value-{number}")
                if self._pause_seconds:
                    self._stop.wait(self._pause_seconds)

    def _put(self, stub: rpc_pb2_grpc.KVStub, key: str, value: str) -> None:
        request = rpc_pb2.PutRequest(key=key.encode(), value=value.encode())
        try:
            header = stub.Put(request, timeout=self._deadline_seconds).header
        except grpc.RpcError as error:
            with self._lock:
                self.history.maybe[key] = value
                text = f"{error.code().name}: {error.details()}"
                self.history.errors[text] = self.history.errors.get(text, 0) + 1
            time.sleep(0.02)
            return
        with self._lock:
            self.history.acknowledged[key] = value
            self.history.served[key] = header.cluster_id, header.revision
            self.history.acknowledged_at.append(time.monotonic())


def missing_writes(
    address: str, history: History, *, serializable: bool, connect: Connect = insecure_channel
) -> list[str]:
    """Returns one member's problems: acknowledged keys that are missing or differ, and keys that were never written."""
    problems: list[str] = []
    found: dict[str, str] = {}
    key = history.prefix.encode()
    end = key[:-1] + bytes([key[-1] + 1])
    with connect(address) as channel:
        stub = rpc_pb2_grpc.KVStub(channel)
        while True:
            request = rpc_pb2.RangeRequest(key=key, range_end=end, limit=5000, serializable=serializable)
            answer = stub.Range(request, timeout=30)
            found.update({kv.key.decode(): kv.value.decode() for kv in answer.kvs})
            if not answer.more:
                break
            key = answer.kvs[-1].key + b"\0"
    for name, value in history.acknowledged.items():
        if found.get(name) != value:
            problems.append(f"{LOST} {name} is {found.get(name)!r}, not {value!r}")
    for name, value in found.items():
        if name not in history.acknowledged and history.maybe.get(name) != value:
            problems.append(f"{name} = {value!r} was never written")
    return problems


def check_writes(members: dict[str, str], history: History, connect: Connect = insecure_channel) -> list[str]:
    """Checks that each member has every acknowledged write, and that the members' hashes agree.

    Uses both serializable and linearizable reads. ``members`` maps names to addresses. Raises LostWritesError, or
    ScenarioError if the hashes differ.
    """
    hashes: dict[str, tuple[int, int]] = {}
    revision = 0
    for name, host in members.items():
        address = f"{host}:{CLIENT_PORT}"
        for serializable in (False, True):
            problems = missing_writes(address, history, serializable=serializable, connect=connect)
            if problems:
                kind = "serializable" if serializable else "linearizable"
                lost = sum(problem.startswith(LOST) for problem in problems)
                raise LostWritesError(lost, f"{name}, {kind}: {len(problems)} problems, e.g. {problems[:3]}")
        with connect(address) as channel:
            if not revision:
                revision = rpc_pb2_grpc.KVStub(channel).Range(rpc_pb2.RangeRequest(key=b"x")).header.revision
            answer = rpc_pb2_grpc.MaintenanceStub(channel).HashKV(rpc_pb2.HashKVRequest(revision=revision), timeout=30)
            hashes[name] = (answer.hash, answer.compact_revision)
    if len(set(hashes.values())) != 1:
        raise ScenarioError(f"the members' hashes differ at revision {revision}: {hashes}")
    return list(members)
