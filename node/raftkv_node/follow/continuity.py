"""Proves by content that the source still has the history that the replica cluster holds.

A cluster ID proves nothing: an etcd that is restored with its old flags keeps its ID, and then reuses revision numbers
for other changes. A restore always breaks the watch, so the proof is repeated whenever the follower reconnects.
"""

from __future__ import annotations

import hashlib
import shutil
from collections.abc import Iterator
from pathlib import Path
from typing import Final

import grpc
import lmdb

from raftkv_node.backup.etcd_file import SnapshotFile
from raftkv_node.follow.comparison import READ_SECONDS, ClustersDiffer, compare_keys, keys_at
from raftkv_node.follow.target import FOLLOWING, Overtaken, Target
from raftkv_node.pb import rpc_pb2
from raftkv_node.remote.client import Remote, RemoteError, stub
from raftkv_node.store.encoding import is_tombstone, main_of, record_key

_INDEX_MAX_BYTES: Final = 1 << 40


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


def check_snapshot_continues(snapshot: SnapshotFile, target: Target, scratch: Path) -> None:
    """Raises `Diverged` unless the replica has every key that loading the snapshot would take for granted.

    Loading skips the snapshot's records up to the replica's position. Those that are still visible must therefore be
    the replica's own. A replica that is loading serves no values, so only its keys and revisions are compared.
    """
    state = target.state
    if not any(state.position):
        return
    readable = state.phase == FOLLOWING
    shutil.rmtree(scratch, ignore_errors=True)
    try:
        with lmdb.open(str(scratch), map_size=_INDEX_MAX_BYTES, sync=False) as index, index.begin(write=True) as txn:
            for rid, data in snapshot.records():
                skipped = main_of(rid) <= state.revision if readable else rid <= state.position
                if not skipped and main_of(rid) > snapshot.compact_revision:
                    break
                name = _digest(record_key(data))
                if skipped and not is_tombstone(rid):
                    txn.put(name, _digest(data) if readable else rid)
                else:
                    txn.delete(name)
            for key, content in _contents(target, readable):
                if txn.get(_digest(key)) == content:
                    txn.delete(_digest(key))
            differing = txn.stat()["entries"]
    finally:
        shutil.rmtree(scratch, ignore_errors=True)
    if differing and not readable and target.fetch_state().position != state.position:
        raise Overtaken(f"{target.remote.access.name} was loaded by another process during the comparison")
    if differing:
        raise Diverged(f"{differing} keys from revision {state.revision} or earlier differ")


def _contents(target: Target, readable: bool) -> Iterator[tuple[bytes, bytes]]:
    """Yields each key of the replica with the digest of its record, or with the record's ID if values cannot be
    read."""
    if readable:
        return ((kv.key, _digest(kv.SerializeToString())) for kv in keys_at(target.remote, target.state.revision))
    return ((key, rid) for rid, key in target.keys())  # noqa: SIM118 (not a mapping)


def _digest(data: bytes) -> bytes:
    return hashlib.blake2b(data, digest_size=16).digest()
