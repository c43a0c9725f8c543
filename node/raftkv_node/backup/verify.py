"""Whether a cluster can be made of a backup: it is made, in a folder that goes again, as far as one member can tell.

That every record can be read and is in its place, that the index can be built, and that each key's lease exists, is
what the store checks whenever it opens: it is opened here on all that the backup holds.
"""

from __future__ import annotations

from dataclasses import dataclass
from pathlib import Path
from tempfile import TemporaryDirectory

from raftkv_node.backup.restore import Source, build
from raftkv_node.pb import rpc_pb2
from raftkv_node.store import Store
from raftkv_node.store.hashing import hash_records


@dataclass(frozen=True, slots=True)
class Contents:
    """What a member restored from the backup has. `hash`: as HashKV of such a member, and of the one that RaftKV's
    backup is of, at this revision."""

    revision: int
    compact_revision: int
    keys: int
    leases: int
    users: int
    roles: int
    login_needed: bool
    hash: int


def verify(source: Source, scratch: Path | None = None, hash_at: tuple[int, int] | None = None) -> Contents:
    """Reads all of it. `StoreCorrupt`: no member could start on it; and what reading it raises. The scratch folder is
    where the system keeps such (`TMPDIR`), and takes as much room as a member would.

    `hash_at` is a revision and a compact revision. The hash is then that of a member which has compacted that far."""
    with TemporaryDirectory(prefix="raftkv-verify-", dir=scratch) as own:
        folder = Path(own) / "backend"
        build(source, folder)
        store = Store.open(folder, quota_backend_bytes=-1, start_thread=False)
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
