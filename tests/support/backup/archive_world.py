"""An archiver, its storage and its cluster in one process. The cluster is a log and a real store, without Raft."""

from __future__ import annotations

import io
import itertools
import time
from contextlib import ExitStack
from pathlib import Path
from tempfile import mkdtemp

from raftkv_node.backup.archive.archiver import Archiver, Plan
from raftkv_node.backup.archive.cluster_client import ClusterError
from raftkv_node.backup.archive.replay import Point, restored
from raftkv_node.backup.storage.storage import NotStored, Storage, Stored
from raftkv_node.pb import admin_pb2, kv_pb2, rpc_pb2
from raftkv_node.raft.configuration import Configuration
from raftkv_node.raft.types import Entry
from raftkv_node.server.consensus.applier import apply_offline
from raftkv_node.store import commands
from raftkv_node.store.backend.snapshot import SnapshotSource
from raftkv_node.store.errors import EtcdError
from raftkv_node.store.store import Store

CLUSTER_ID = 7
_INITIAL_CONFIGURATION = Configuration(voters=frozenset({1}), members={1: b""}).encode()
_SEQUENCE = itertools.count(1)
"""Real members start their sequence numbers at random, so no two batches have the same."""


class MemoryStorage(Storage):
    """Counts every byte that is written, as a versioned bucket does."""

    place = "memory"

    def __init__(self):
        self.files = {}
        self.written_bytes = 0

    def put(self, name, source, expected_bytes=0):
        self.files[name] = source.read()
        self.written_bytes += len(self.files[name])

    def get(self, name, target):
        if name not in self.files:
            raise NotStored(f"{name} is not there")
        target.write(self.files[name])

    def find(self, name):
        return Stored(name, len(self.files[name]), 0.0) if name in self.files else None

    def list(self, prefix=""):
        files = self.files.copy()
        return (Stored(name, len(files[name]), 0.0) for name in sorted(files) if name.startswith(prefix))

    def children(self):
        raise NotImplementedError("an archive is never listed by level")

    def delete(self, name):
        self.files.pop(name, None)

    def clear(self, older_than_seconds):
        pass

    def names(self, suffix):
        return [one.name for one in self.list() if one.name.endswith(suffix)]


class Cluster:
    """One history. All clusters have the same id, like clusters restored from one backup with the same flags."""

    def __init__(self, folder):
        self.store = Store.open(Path(mkdtemp(dir=folder)) / "backend", start_thread=False)
        self.log = []
        self.first_index = 1
        self.term = 1
        self.states = {1: {}}
        """The keys and values at each revision."""
        self.answer_entries = 1000
        self.is_disputed = False

    def append(self, data):
        entry = Entry(self.term, len(self.log) + 1, 0, data)
        self.log.append(entry)
        apply_offline(self.store, entry)

    def propose(self, kind, payload):
        self.append(commands.encode_batch(1, next(_SEQUENCE), [kind], [payload]))

    def put(self, *keys, value="v"):
        for key in keys:
            before = self.states[self.store.revision]
            self.propose(commands.PUT, rpc_pb2.PutRequest(key=key.encode(), value=value.encode()).SerializeToString())
            self.states[self.store.revision] = {**before, key: value}

    def mark_time(self):
        self.propose(commands.TIME, commands.TIMESTAMP.pack(int(time.time() * 1000)))

    def compact(self, revision):
        self.propose(commands.COMPACT, rpc_pb2.CompactionRequest(revision=revision).SerializeToString())

    def elect(self):
        self.term += 1
        self.append(b"")

    def forget_log(self, keep=0):
        self.first_index = max(self.first_index, len(self.log) + 1 - keep)

    @property
    def state(self):
        return self.states[self.store.revision]


class _Snapshot(io.BytesIO):
    expected_bytes = 0


class Endpoints:
    """Stands in for `Members`. Assigning `cluster` replaces the cluster behind the endpoints."""

    def __init__(self, cluster):
        self.cluster = cluster

    def read_log(self, index, term):
        cluster = self.cluster
        if cluster is None:
            raise ClusterError("no member answers")
        answer = admin_pb2.ReadLogResponse(
            cluster_id=CLUSTER_ID,
            unix_milliseconds=int(time.time() * 1000),
            applied_index=len(cluster.log),
            revision=cluster.store.revision,
            disputed=cluster.is_disputed,
        )
        in_log = cluster.first_index - 1 <= index <= len(cluster.log)
        answer.gone = not in_log or term != (cluster.log[index - 1].term if index else 0)
        if not answer.gone:
            entries = cluster.log[index : index + cluster.answer_entries]
            answer.entries.extend(admin_pb2.LogEntry(term=one.term, type=one.type, data=one.data) for one in entries)
        return answer

    def describe(self):
        return self.read_log(1 << 62, 1)

    def hash(self, revision):
        try:
            return rpc_pb2.HashKVResponse.FromString(self.cluster.store.start_hash(revision).run())
        except EtcdError as error:
            raise ClusterError(error.message) from error

    def snapshot(self):
        self.describe()
        self.cluster.store.backend.commit_now()
        source = SnapshotSource(self.cluster.store.backend, CLUSTER_ID, _INITIAL_CONFIGURATION)
        snapshot = _Snapshot(source.read(1 << 30))
        snapshot.head = admin_pb2.ReadSnapshotResponse(
            cluster_id=CLUSTER_ID,
            index=source.index,
            term=source.term,
            revision=source.revision,
            disputed=self.cluster.is_disputed,
        )
        source.close()
        time.sleep(0.002)  # A snapshot's name holds the time in milliseconds, and must not repeat.
        return snapshot

    def close(self):
        pass


class World(ExitStack):
    """One archive location, and the clusters that are archived to it."""

    def __init__(self, folder):
        super().__init__()
        self.folder = folder
        self.storage = MemoryStorage()
        self.clusters = []

    def cluster(self, copy_of=None, entries=None):
        """Starts a cluster: freshly restored, or from a copy of another cluster's disks after `entries` entries."""
        cluster = Cluster(self.folder)
        self.callback(cluster.store.close, commit=False)
        self.clusters.append(cluster)
        if copy_of is None:
            cluster.append(b"")
            cluster.mark_time()
            return cluster
        for entry in copy_of.log[:entries]:
            cluster.term = entry.term
            cluster.append(entry.data)
        cluster.states = {one: state for one, state in copy_of.states.items() if one <= cluster.store.revision}
        return cluster

    def archiver(self, endpoints, **plan):
        endpoints = endpoints if isinstance(endpoints, Endpoints) else Endpoints(endpoints)
        archiver = Archiver(endpoints, self.storage, Plan(**plan), lambda _line: None)
        self.callback(archiver.wait_for_threads)
        return archiver

    def restore(self, revision=0, restore=restored, point=Point):
        """Returns the restored revision, and its keys and values."""
        with restore(self.storage, point(revision=revision), self.folder) as state:
            records = (kv_pb2.KeyValue.FromString(data) for _, data in state.records())
            return state.revision, {one.key.decode(): one.value.decode() for one in records}


def settle(archiver):
    """Steps the archiver until it has stored and noticed any snapshot that it needs."""
    for _ in range(2):
        archiver.step()
        archiver.wait_for_threads()
    return archiver
