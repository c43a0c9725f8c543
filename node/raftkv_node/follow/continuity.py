"""Proves by content that the source still has the history that the replica cluster holds.

A cluster ID proves nothing: an etcd that is restored with its old flags keeps its ID, and then reuses revision numbers
for other changes. A restore always breaks the watch, so the proof is repeated whenever the follower reconnects.

The proof always precedes the first change to the replica cluster. The cluster therefore never holds records of two
histories, and no state needs to survive a restart of the command.
"""

from __future__ import annotations

import heapq
from itertools import groupby, takewhile
from pathlib import Path

import grpc
import lmdb

from raftkv_node.backup.databases import scratch_database
from raftkv_node.backup.etcd_file import SnapshotFile
from raftkv_node.follow.comparison import READ_SECONDS, ClustersDiffer, compare_keys
from raftkv_node.follow.target import Overtaken, Record, Target
from raftkv_node.pb import rpc_pb2
from raftkv_node.remote.client import Remote, RemoteError, stub
from raftkv_node.store.apply.replica_cluster import record_digests
from raftkv_node.store.encoding import is_tombstone, main_of, record_id

_SAME, _ABSENT, _DIFFERENT = b"s", b"a", b"d"
"""States of a snapshot's key in the replica cluster: it has the same newest record, no record, or another record."""


class Diverged(RemoteError):
    """The source has another history than the replica cluster."""

    def __init__(self, evidence: str) -> None:
        super().__init__(
            f"the source has a different history than this cluster ({evidence}): was it restored? "
            "Following has stopped. Follow the source with a new, empty cluster"
        )


def check_same_state(source: Remote, replica: Remote, revision: int) -> None:
    """Raises `Diverged` unless both clusters have the same keys at a revision.

    Equal hashes settle it without a transfer of keys. Hashes also differ when only the compactions do, and then the
    keys are compared.
    """
    if _hash(source, revision) == _hash(replica, revision):
        return
    try:
        compare_keys(source, replica, revision)
    except ClustersDiffer as error:
        raise Diverged(str(error)) from error


def _hash(remote: Remote, revision: int) -> object:
    """Returns a value that is equal for equal histories. If the cluster has no hash at the revision, it equals no
    other.

    The call is not retried. `Remote.call` closes the connection after a timeout, which would end the watch, so a store
    that is too large to be hashed in time would never finish its proof.
    """
    call = stub("Maintenance", remote.channel()).HashKV
    try:
        response = call(rpc_pb2.HashKVRequest(revision=revision), timeout=READ_SECONDS, metadata=remote.metadata())
    except grpc.RpcError:
        return object()
    return response.hash, max(0, response.compact_revision)


def check_staged(target: Target, records: list[Record]) -> None:
    """Raises `Diverged` unless the replica's incomplete revision is the beginning of the source's `records`."""
    state = target.state
    first = record_id(state.revision + 1)
    if list(target.records(first)) != [record_digests(item) for item in records if first <= item[0] <= state.position]:
        raise Diverged(f"revision {state.revision + 1} differs")


def check_snapshot_continues(snapshot: SnapshotFile, target: Target, buffer: Path) -> None:
    """Raises `Diverged` unless the snapshot has the history of the records that the replica already holds."""
    state = target.state
    if not any(state.position):
        return
    if snapshot.revision < max(state.revision, main_of(state.position)):
        raise Diverged(f"its snapshot ends at revision {snapshot.revision}")
    try:
        with scratch_database(buffer) as index, index.begin(write=True) as keys:
            _compare_records(snapshot, target, keys)
    except Diverged as error:
        now = target.fetch_state()
        if (now.position, now.compact_revision) != (state.position, state.compact_revision):
            raise Overtaken(
                f"{target.remote.access.name} was changed by another process during the comparison"
            ) from error
        raise


def _compare_records(snapshot: SnapshotFile, target: Target, keys: lmdb.Transaction) -> None:
    """Compares both sides record by record, and tracks the state of each of the snapshot's keys in `keys`.

    A record may be missing on one side only if a compaction can have removed it. Loading skips the snapshot's records
    up to the replica's position, so each of them that is still visible must be the replica's newest record of its key.
    """
    state = target.state
    loaded_end = max(state.position + b"\0", record_id(state.revision + 1))
    end = max(loaded_end, record_id(snapshot.compact_revision + 1))
    merged = heapq.merge(
        ((record_digests(item), True) for item in takewhile(lambda item: item[0] < end, snapshot.records())),
        ((digests, False) for digests in target.records()),
    )
    for rid, group in groupby(merged, key=lambda item: item[0][0]):
        (digests, in_snapshot), *other = group
        key = digests[1]
        compacted = max(snapshot.compact_revision, state.compact_revision if in_snapshot else 0)
        differs = other[0][0] != digests if other else main_of(rid) > compacted
        if differs:
            raise Diverged(f"revision {main_of(rid)} differs")
        if other or rid >= loaded_end:  # The replica has this record, or will load it.
            keys.put(key, _SAME)
        elif not in_snapshot:
            if keys.get(key) is not None:
                keys.put(key, _DIFFERENT)
        elif keys.get(key) not in (None, _ABSENT):
            keys.put(key, _DIFFERENT)
        elif is_tombstone(rid):
            keys.delete(key)
        else:
            keys.put(key, _ABSENT)
    if differing := sum(value != _SAME for _, value in keys.cursor()):
        raise Diverged(f"{differing} keys from revision {state.revision} or earlier differ")
