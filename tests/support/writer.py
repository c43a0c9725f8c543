"""A client that continuously writes keys and records the outcome of each write.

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

CHANNEL_OPTIONS = [
    ("grpc.initial_reconnect_backoff_ms", 50),
    # gRPC uses the minimum reconnect backoff as the timeout of a connection attempt.
    ("grpc.min_reconnect_backoff_ms", 2_000),
    ("grpc.max_reconnect_backoff_ms", 500),
    # A crashed host closes no connection. Without pings, a client would wait on that connection for many minutes.
    ("grpc.keepalive_time_ms", 10_000),
    ("grpc.keepalive_timeout_ms", 10_000),
]
Connect = Callable[[str], grpc.Channel]
"""Creates a channel to HOST:PORT."""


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


def _numbered_entry(number: int) -> tuple[str, str]:
    return f"{number:08d}", f"value-{number}"


class Writer:
    """Threads that put keys through one address until they are stopped. As a context manager, it runs during the block.

    `entry` maps the number of a write to its key, without the prefix, and its value. Values are sent as Latin-1, so
    they can hold any bytes. If keys repeat, use one thread, so that the history has the last write of each key.
    Assigning to `address` redirects the following writes.
    """

    def __init__(
        self,
        address: str,
        prefix: str = "/numbered/",
        threads: int = 4,
        deadline_seconds: float = 2,
        pause_seconds: float = 0,
        connect: Connect = insecure_channel,
        entry: Callable[[int], tuple[str, str]] = _numbered_entry,
        wait_for_ready: bool = False,
    ) -> None:
        self.history = History(prefix=prefix)
        self._pause_seconds = pause_seconds
        self.address = address
        self._entry = entry
        self._wait_for_ready = wait_for_ready
        self._connect = connect
        self._prefix = prefix
        self._deadline_seconds = deadline_seconds
        self._lock = threading.Lock()
        self._next = 0
        self._stop = threading.Event()
        self._threads = [threading.Thread(target=self._write, daemon=True) for _ in range(threads)]

    def __enter__(self) -> Writer:
        self.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()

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
        return len(self.history.acknowledged_at)

    def _write(self) -> None:
        while not self._stop.is_set():
            self._write_to(self.address)

    def _write_to(self, address: str) -> None:
        with self._connect(address) as channel:
            stub = rpc_pb2_grpc.KVStub(channel)
            while not self._stop.is_set() and address == self.address:
                with self._lock:
                    number, self._next = self._next, self._next + 1
                key, value = self._entry(number)
                self._put(stub, self._prefix + key, value)
                if self._pause_seconds:
                    self._stop.wait(self._pause_seconds)

    def _put(self, stub: rpc_pb2_grpc.KVStub, key: str, value: str) -> None:
        request = rpc_pb2.PutRequest(key=key.encode(), value=value.encode("latin-1"))
        try:
            header = stub.Put(request, timeout=self._deadline_seconds, wait_for_ready=self._wait_for_ready).header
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
