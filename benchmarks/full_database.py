"""Measures how `--auto-compaction-when-full` recovers a database that history has filled.

The run overwrites keys until the quota rejects a put, and restarts the members with the setting. It reports the time
until they accept a write. It then writes on through two more compactions, and reports the longest
time without an accepted write. With `--deleted`, it instead times an idle cluster's compaction of deleted keys.
"""

from __future__ import annotations

import argparse
import itertools
import os
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager

import grpc
from raftkv_node.pb import rpc_pb2, rpc_pb2_grpc

from benchmarks.clusters import Cluster, RaftKVCluster, interrupt_on_sigterm
from tests.support.polling import wait_until
from tests.support.server.full_database import COMPACTIONS, FLAG

NAMESPACES = 97
MAX_TXN_PUTS = 128
MAX_TXN_BYTES = 1 << 20
TIMEOUT_SECONDS = 600.0
RETRY_SECONDS = 0.02
MIB = 1 << 20


class Writer:
    """Overwrites a set of keys in turn, with one transaction in flight."""

    def __init__(self, kv: rpc_pb2_grpc.KVStub, keys: int, value_bytes: int) -> None:
        self._kv = kv
        self._numbers = itertools.cycle(range(keys))
        self._value = os.urandom(value_bytes)
        self.puts_per_txn = max(1, min(MAX_TXN_PUTS, MAX_TXN_BYTES // value_bytes, keys))

    def write(self) -> bool:
        """Sends one transaction, and returns False if the quota rejects it."""
        request = rpc_pb2.TxnRequest()
        for number in itertools.islice(self._numbers, self.puts_per_txn):
            put = request.success.add().request_put
            put.key, put.value = b"/registry/pods/namespace-%d/pod-%08d" % (number % NAMESPACES, number), self._value
        try:
            self._kv.Txn(request, timeout=TIMEOUT_SECONDS, wait_for_ready=True)
        except grpc.RpcError as error:
            if "database space exceeded" not in str(error):
                raise
            return False
        return True

    def wait_until_accepted(self) -> None:
        wait_until("an accepted write", self.write, TIMEOUT_SECONDS, interval_seconds=RETRY_SECONDS)


@contextmanager
def timed(made: Cluster, what: str) -> Iterator[None]:
    """Prints the duration of the block, with the members' CPU time and the machine's load."""
    began, before = time.monotonic(), [one.cpu_seconds() for one in made.members]
    yield
    cpu_seconds = max(one.cpu_seconds() - used for one, used in zip(made.members, before, strict=True))
    seconds, load = time.monotonic() - began, os.getloadavg()[0]
    print(f"{what}: {seconds:.1f} s (CPU time of the busiest member {cpu_seconds:.1f} s, load {load:.1f})", flush=True)


def longest_outage_seconds(writer: Writer, is_done: Callable[[], bool]) -> float:
    """Writes until `is_done`, and returns the longest time for which writes were rejected."""
    longest_seconds = 0.0
    while not is_done():
        for _ in range(20):
            if not writer.write():
                began = time.monotonic()
                writer.wait_until_accepted()
                longest_seconds = max(longest_seconds, time.monotonic() - began)
    return longest_seconds


def set_alarm(as_root: grpc.Channel, action: str) -> None:
    """Raises or disarms a manual alarm, which delays the recovery until all members have restarted."""
    request = rpc_pb2.AlarmRequest(action=action, memberID=1, alarm=rpc_pb2.NOSPACE)
    rpc_pb2_grpc.MaintenanceStub(as_root).Alarm(request, timeout=TIMEOUT_SECONDS)


@contextmanager
def new_writer(made: Cluster, keys: int, value_bytes: int) -> Iterator[Writer]:
    """Logs in to the first member. The token expires when that member restarts."""
    with made.channel(made.members[0]) as connection:
        yield Writer(rpc_pb2_grpc.KVStub(connection), keys, value_bytes)


def recover(made: Cluster, keys: int, value_bytes: int) -> None:
    """Fills the quota, enables the setting, and times the recovery."""
    with new_writer(made, keys, value_bytes) as writer, timed(made, "fill"):
        while writer.write():
            pass
        time.sleep(2)  # The quota counts uncommitted records by their length, and the pages may take less.
        while writer.write():
            pass
    with made.channel(made.members[0], user="root") as as_root:
        set_alarm(as_root, "ACTIVATE")
    for one in made.members:
        one.stop()
        one.arguments.append(FLAG)
    for one in made.members:
        one.start()
    for one in made.members:
        wait_until("a read", lambda one=one: one.get("/readyz")[0] == 200, TIMEOUT_SECONDS)  # type: ignore[misc]
    with new_writer(made, keys, value_bytes) as writer, made.channel(made.members[0], user="root") as as_root:
        with timed(made, "writes resume"):
            set_alarm(as_root, "DEACTIVATE")
            writer.wait_until_accepted()
        with timed(made, "two more compactions under writes"):
            seconds = longest_outage_seconds(writer, lambda: sum(one.metric(COMPACTIONS) for one in made.members) >= 4)
    print(f"longest time with rejected writes meanwhile: {seconds:.1f} s")


def compact_deleted(made: Cluster, kv: rpc_pb2_grpc.KVStub, keys: int, value_bytes: int) -> None:
    """Writes and deletes the keys, and times their compaction. `kv` must be logged in as root."""
    writer = Writer(kv, keys, value_bytes)
    for _ in range(keys // writer.puts_per_txn):
        writer.write()
    for number in range(NAMESPACES):
        prefix = b"/registry/pods/namespace-%d" % number
        kv.DeleteRange(rpc_pb2.DeleteRangeRequest(key=prefix + b"/", range_end=prefix + b"0"), timeout=TIMEOUT_SECONDS)
    revision = kv.Put(rpc_pb2.PutRequest(key=b"last"), timeout=TIMEOUT_SECONDS).header.revision
    kv.Compact(rpc_pb2.CompactionRequest(revision=1, physical=True), timeout=TIMEOUT_SECONDS)
    with timed(made, "compaction"):
        kv.Compact(rpc_pb2.CompactionRequest(revision=revision, physical=True), timeout=TIMEOUT_SECONDS)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--members", type=int, default=3)
    parser.add_argument("--quota-mib", type=int, default=2048)
    parser.add_argument("--keys", type=int, default=100_000)
    parser.add_argument("--value-bytes", type=int, default=1500)
    parser.add_argument("--deleted", action="store_true")
    wanted = parser.parse_args()
    interrupt_on_sigterm()
    flags = (f"--quota-backend-bytes={wanted.quota_mib * MIB}",)
    with RaftKVCluster(wanted.members, extra=flags, login="password") as made:
        if wanted.deleted:
            with made.channel(made.members[0], user="root") as connection:
                compact_deleted(made, rpc_pb2_grpc.KVStub(connection), wanted.keys, wanted.value_bytes)
        else:
            recover(made, wanted.keys, wanted.value_bytes)


if __name__ == "__main__":
    main()
