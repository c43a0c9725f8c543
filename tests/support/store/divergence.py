"""Changes the backend of a member in ways that its checksums do not detect."""

from pathlib import Path

import lmdb
from raftkv_node.pb import rpc_pb2
from raftkv_node.store import commands
from raftkv_node.store.auth.checks import encode_caller
from raftkv_node.store.backend.database import Backend
from raftkv_node.store.backend.defragment import stable_files
from raftkv_node.store.backend.environment import read_commit
from raftkv_node.store.backend.schema import CHECKSUMS_TABLE, CHECKSUMS_VERSION, META_TABLE, VERSION, VERSION_KEY
from raftkv_node.store.commands import Batch
from raftkv_node.store.store import Store

MARK_KEY = b"mark"
"""An item that digests and snapshots include, but that no client can read. An empty one counts as absent."""


def open_without_checksums(backend: Path) -> lmdb.Environment:
    """Converts the backend to the format of release 0.3.0, and returns its environment."""
    env = lmdb.open(str(backend), max_dbs=8)
    with env.begin(write=True) as txn:
        txn.drop(env.open_db(CHECKSUMS_TABLE, txn=txn))
        txn.put(VERSION_KEY, VERSION.pack(CHECKSUMS_VERSION - 1), db=env.open_db(META_TABLE, txn=txn))
    return env


def diverge(backend: Path) -> None:
    """Adds the key `bug` to a stopped member, with valid checksums."""
    store = Store.open(backend)
    index, wrong = store.applied_index, rpc_pb2.PutRequest(key=b"bug").SerializeToString()
    store.applied_index -= 1  # The last entry has a second effect on this member.
    caller = encode_caller(store.accounts, "root")
    store.apply(index, store.applied_term, Batch(1, 1, bytes([commands.CALLER, commands.PUT]), [caller, wrong]))
    store.set_durable_index(index)
    store.close()


def set_mark(backend: Backend, mark: bytes) -> None:
    """Commits a mark with valid checksums. The backend's thread must not be running."""
    with backend.env.begin(write=True) as txn:
        backend.writer()._write_items(txn, META_TABLE, {MARK_KEY: mark})
        backend.writer()._write_checksums(txn, migrates=False)


def mark_of(backend: Backend) -> bytes:
    return backend.checksums.meta.get(MARK_KEY, b"")


def stored_mark(directory: Path) -> bytes:
    """Returns the mark of a backend that another process may have open."""
    with stable_files(directory), read_commit(directory, lock=True) as commit:
        return dict(commit.read(META_TABLE)).get(MARK_KEY, b"")
