"""Verifies that a backup can be restored, by building one member's backend from it in a temporary directory.

The store is then opened on that backend. Opening it always checks that every record is readable and in the right
position, and that the index can be built.
"""

from __future__ import annotations

from dataclasses import dataclass
from pathlib import Path

from raftkv_node.backup.databases import open_store
from raftkv_node.backup.errors import writing_to
from raftkv_node.backup.restore import Source, build
from raftkv_node.pb import rpc_pb2
from raftkv_node.store.reads.hash_kv import hash_records
from raftkv_node.util.scratch import scratch_directory


@dataclass(frozen=True, slots=True)
class Contents:
    """A summary of the data that a member restored from the backup would have.

    `hash` is such a member's HashKV at `revision`. For a RaftKV backup, it also equals the HashKV of the backed-up
    member at that revision.
    """

    revision: int
    compact_revision: int
    keys: int
    leases: int
    users: int
    roles: int
    login_needed: bool
    hash: int


def verify(source: Source, scratch: Path | None = None, hash_at: tuple[int, int] | None = None) -> Contents:
    """Reads the entire backup into a temporary backend, and returns a summary of its contents.

    Raises `StoreCorrupt` if no member could start on it, and propagates errors from reading `source`. The backend needs
    as much space as a member's. It is created under `scratch`, which defaults to the system's temporary directory
    (`TMPDIR`).

    `hash_at` is a revision and a compact revision. If it is set, the hash is that of a member that has compacted that
    far.
    """
    with scratch_directory("verify", scratch) as temporary, writing_to(temporary):
        directory = temporary / "backend"
        build(source, directory)
        store = open_store(directory, start_thread=False)
        try:
            hashed = hash_records(store.mvcc, b"", *hash_at) if hash_at else store.start_hash().run()
            found = rpc_pb2.HashKVResponse.FromString(hashed)
            return Contents(
                revision=store.revision,
                compact_revision=store.compact_revision,
                keys=store.keys_total,
                leases=len(store.leases),
                users=len(store.accounts.users),
                roles=len(store.accounts.roles),
                login_needed=store.accounts.enabled,
                hash=found.hash,
            )
        finally:
            store.close(commit=False)
