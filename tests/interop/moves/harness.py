"""Helpers that migrate between clusters while a writer and a watcher run, and that check the results."""

from __future__ import annotations

import queue
import random
import subprocess
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

import grpc
from raftkv_node.follow.progress import Progress
from raftkv_node.follow.replicator import Replicator
from raftkv_node.follow.source import Rate, Source
from raftkv_node.follow.target import FOLLOWING, Target
from raftkv_node.pb import rpc_pb2, rpc_pb2_grpc
from raftkv_node.remote.client import Access, Remote

from tests.support.polling import wait_until
from tests.support.server.etcd_process import EtcdProcess, etcd_programs
from tests.support.server.processes import RAFTKV, Cluster, NodeProcess, channel, cluster
from tests.support.writer import Writer

ALL = {"key": b"\0", "range_end": b"\0"}


class Client:
    """A client for single calls."""

    def __init__(self, endpoint: str) -> None:
        self._channel = channel(endpoint, ("grpc.max_receive_message_length", -1))
        self.kv = rpc_pb2_grpc.KVStub(self._channel)  # type: ignore[no-untyped-call]
        self.lease = rpc_pb2_grpc.LeaseStub(self._channel)  # type: ignore[no-untyped-call]
        self.auth = rpc_pb2_grpc.AuthStub(self._channel)  # type: ignore[no-untyped-call]
        self.watching = rpc_pb2_grpc.WatchStub(self._channel)  # type: ignore[no-untyped-call]

    def put(self, key: bytes, value: bytes = b"", lease: int = 0) -> int:
        """Puts a key and returns the revision."""
        request = rpc_pb2.PutRequest(key=key, value=value, lease=lease)
        return int(self.kv.Put(request, timeout=20, wait_for_ready=True).header.revision)

    def grant(self, lease: int, seconds: int) -> None:
        self.lease.LeaseGrant(rpc_pb2.LeaseGrantRequest(ID=lease, TTL=seconds), timeout=20, wait_for_ready=True)

    def compact(self, revision: int) -> None:
        self.kv.Compact(rpc_pb2.CompactionRequest(revision=revision), timeout=20)

    def range(self, **request: Any) -> Any:
        return self.kv.Range(rpc_pb2.RangeRequest(**{**ALL, **request}), timeout=20, wait_for_ready=True)

    def leases(self) -> dict[int, int]:
        """Returns the granted TTL of each existing lease, in seconds."""
        listed = self.lease.LeaseLeases(rpc_pb2.LeaseLeasesRequest(), timeout=20).leases
        asked = [self.lease.LeaseTimeToLive(rpc_pb2.LeaseTimeToLiveRequest(ID=one.ID), timeout=20) for one in listed]
        return {one.ID: one.grantedTTL for one in asked}

    def close(self) -> None:
        self._channel.close()


def start_writer(endpoint: str, seed: int) -> Writer:
    """Starts a client that continuously overwrites 50 keys under `w/` in random order."""
    rng = random.Random(seed)
    writer = Writer(
        endpoint,
        "w/",
        threads=1,
        deadline_seconds=20,
        pause_seconds=0.002,
        connect=channel,
        entry=lambda number: (str(rng.randrange(50)), str(number)),
        wait_for_ready=True,
    )
    writer.start()
    return writer


def last_writes(writer: Writer) -> dict[bytes, tuple[bytes, int]]:
    """Maps each of the writer's keys to its last acknowledged value and revision."""
    history = writer.history
    return {key.encode(): (value.encode(), history.served[key][1]) for key, value in history.acknowledged.items()}


class Watcher(threading.Thread):
    """Watches all keys. When it is switched to another cluster, it resumes after the last revision that it received."""

    def __init__(self, endpoint: str, start_revision: int) -> None:
        super().__init__(daemon=True)
        self.endpoint = endpoint
        self.next_revision = start_revision
        self.events: list[tuple[int, bytes, int]] = []
        """The revision, key and version of each event."""
        self.compacted = 0
        self._requests: queue.SimpleQueue[Any] = queue.SimpleQueue()
        self._stopped = False
        self._call: Any = None
        self.start()

    def run(self) -> None:
        while not self._stopped:
            client, requests = Client(self.endpoint), queue.SimpleQueue[Any]()
            create = rpc_pb2.WatchCreateRequest(**ALL, start_revision=self.next_revision)  # type: ignore[arg-type]
            requests.put(rpc_pb2.WatchRequest(create_request=create))
            self._call = client.watching.Watch(iter(requests.get, None))
            try:
                for response in self._call:
                    self.compacted = self.compacted or response.compact_revision
                    self.events += [(one.kv.mod_revision, one.kv.key, one.kv.version) for one in response.events]
                    if response.events:
                        self.next_revision = response.events[-1].kv.mod_revision + 1
            except grpc.RpcError:
                time.sleep(0.05)
            requests.put(None)
            client.close()

    def move(self, endpoint: str) -> None:
        self.endpoint = endpoint
        self._call.cancel()

    def stop(self) -> None:
        self._stopped = True
        self._call.cancel()
        self.join()


class LeaseHolder(threading.Thread):
    """Keeps a lease alive, like the holder of a lock."""

    def __init__(self, client: Client, lease: int) -> None:
        super().__init__(daemon=True)
        self._client = client
        self._lease = lease
        self.start()

    def _requests(self) -> Iterator[rpc_pb2.LeaseKeepAliveRequest]:
        while True:
            yield rpc_pb2.LeaseKeepAliveRequest(ID=self._lease)
            time.sleep(0.3)

    def run(self) -> None:
        with suppress(grpc.RpcError):
            for _ in self._client.lease.LeaseKeepAlive(self._requests()):
                pass


class Follow:
    """A `raftkv follow` process."""

    def __init__(self, source: Cluster | None, here: Cluster, folder: Path, *flags: str) -> None:
        folder.mkdir(parents=True, exist_ok=True)
        self._log = folder / "log"
        command = [RAFTKV, "follow", "--endpoints", urls(here), "--buffer", str(folder), "--closed-seconds", "3"]
        if source is not None:
            command += ["--source", urls(source)]
        with self._log.open("ab") as log:
            self.process = subprocess.Popen([*command, *flags], stdout=log, stderr=log, stdin=subprocess.DEVNULL)

    def log_text(self) -> str:
        return self._log.read_text()

    def wait_for(self, text: str) -> None:
        """Waits until the process has printed the text."""

        def look() -> bool:
            assert text in self.log_text() or self.process.poll() is None, f"it has ended:\n{self.log_text()}"
            return text in self.log_text()

        wait_until(f"{text!r} in:\n{self.log_text()}", look)

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()

    def end(self) -> int:
        self.process.terminate()
        return self.process.wait(20)


def urls(of: Cluster) -> str:
    return ",".join(f"http://{one.endpoint}" for one in of.members)


def new_replicator(source: Cluster, replica: Cluster, buffer: Path) -> Replicator:
    """Returns a replicator that runs in this process."""
    remotes = [Remote(Access("cluster", Access.urls(urls(side)))) for side in (source, replica)]
    return Replicator(Source(remotes[0], Rate(0)), Target(remotes[1]), buffer, 1 << 20, Progress())


class Move:
    """An etcd and its replica cluster, with a client for each."""

    def __init__(self, etcd: Cluster, replica: Cluster, buffer: Path) -> None:
        self.etcd, self.cluster, self._buffer = etcd, replica, buffer
        self.source, self.replica = Client(etcd.members[0].endpoint), Client(replica.members[0].endpoint)

    def replicator(self) -> Replicator:
        return new_replicator(self.etcd, self.cluster, self._buffer)

    def catch_up(self, replicator: Replicator | None = None) -> Replicator:
        """Runs the replicator, or a new one, up to the source's current revision, and returns it."""
        running, last = replicator or self.replicator(), self.source.range(count_only=True).header.revision
        running.run(lambda: running.target.state.phase == FOLLOWING and running.target.state.revision >= last)
        return running


@contextmanager
def move(directory: Path, *replica_flags: str) -> Iterator[Move]:
    """Runs an etcd and an empty RaftKV cluster with one member each."""
    with (
        cluster(directory / "etcd", 1, "disk", (), EtcdProcess) as etcd,
        cluster(directory / "replica", 1, "disk", replica_flags) as replica,
    ):
        yield Move(etcd, replica, directory)


def fill(client: Client, seed: int, keys: int) -> None:
    """Writes a mix of leases, puts, transactions and deletions."""
    rng = random.Random(seed)
    for number in range(5):
        client.grant(1000 * seed + number, 600 + number)
    for number in range(keys):
        lease = rng.choice((0, 0, 0, 1000 * seed, 1000 * seed + 1))
        client.put(b"f/%d" % rng.randrange(keys // 2), rng.randbytes(rng.randrange(40)), lease)
        if not number % 50:
            ops = [rpc_pb2.RequestOp(request_put=rpc_pb2.PutRequest(key=b"t/%d" % at)) for at in range(5)]
            gone = rpc_pb2.DeleteRangeRequest(key=b"f/1", range_end=b"f/2")
            ops.append(rpc_pb2.RequestOp(request_delete_range=gone))
            client.kv.Txn(rpc_pb2.TxnRequest(success=ops), timeout=20)


def assert_same(there: Client, here: Client, revision: int = 0) -> None:
    """Asserts that both clusters have the same keys, with the same revisions, versions, values and leases."""
    found = [client.range(revision=revision).kvs for client in (there, here)]
    assert found[0]
    assert list(found[0]) == list(found[1])


def wait_until_caught_up(there: Client, here: Client) -> int:
    """Waits until the replica cluster has reached its source's current revision, and returns that revision."""
    revision = int(there.range(count_only=True).header.revision)

    def look() -> bool:
        try:
            return int(here.range(count_only=True).header.revision) >= revision
        except grpc.RpcError:
            return False

    wait_until(f"revision {revision}", look)
    return revision


def history(client: Client, start_revision: int, end_revision: int) -> Iterator[tuple[int, bytes, int]]:
    """Yields the events that a watch delivers for these revisions."""
    requests = queue.SimpleQueue[Any]()
    create = rpc_pb2.WatchCreateRequest(**ALL, start_revision=start_revision)  # type: ignore[arg-type]
    requests.put(rpc_pb2.WatchRequest(create_request=create))
    call = client.watching.Watch(iter(requests.get, None), timeout=20)
    for response in call:
        assert not response.canceled, response
        for one in response.events:
            if one.kv.mod_revision <= end_revision:
                yield one.kv.mod_revision, one.kv.key, one.kv.version
        if response.events and response.events[-1].kv.mod_revision >= end_revision:
            break
    requests.put(None)
    call.cancel()


@contextmanager
def etcd_from(here: Cluster, folder: Path) -> Iterator[Cluster]:
    """Runs a single-member etcd from a snapshot of the cluster. The cluster takes no writes meanwhile."""
    endpoint, path = here.members[0].endpoint, folder / "back.db"
    began = time.monotonic()
    _run(etcd_programs() / "etcdctl", "--endpoints", endpoint, "put", "still", "here")
    _run(Path(RAFTKV), "snapshot", "save", str(path), "--stop-writes", "--endpoints", endpoint)

    def make(name: str, root: Path, client_port: int, peer_port: int) -> NodeProcess:
        member = EtcdProcess(name, root, client_port, peer_port)
        member.restore(path)
        return member

    with cluster(folder / "back", 1, "disk", (), make) as made:
        print(f"writes paused for {time.monotonic() - began:.1f} s")
        yield made


def _run(program: Path, *arguments: str) -> None:
    subprocess.run([str(program), *arguments], check=True, capture_output=True, timeout=120)
