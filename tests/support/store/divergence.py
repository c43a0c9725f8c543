"""Changes the backend of a stopped member in ways that its checksums do not detect."""

from pathlib import Path

import lmdb
from raftkv_node.pb import rpc_pb2
from raftkv_node.store import Batch, Store, commands
from raftkv_node.store.backend.schema import CHECKSUMS_TABLE, CHECKSUMS_VERSION, META_TABLE, VERSION, VERSION_KEY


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
    store.apply(index, store.applied_term, Batch(1, 1, bytes([commands.PUT]), [wrong]))
    store.set_durable_index(index)
    store.close()
