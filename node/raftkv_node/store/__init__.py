"""The store: etcd's multi-version key space on LMDB, independent of transport and consensus.

- `store` applies log entries and serves reads.
- `mvcc`, `index` and `keyorder` hold the in-memory state. `backend` owns the LMDB file, and `recovery` rebuilds the
  state from it.
- `watch` sends changes to clients, using `watchers`, `watchcodec` and `intervals`. `catchup` and `resync` serve lagging
  watchers from history. `parcels` and `longrevision` send very large revisions in pieces.
- `leases` holds the leases and their keys, and `leasing` applies lease commands.
- `commands` defines the contents of a log entry.
- `txn`, `deletion`, `ranges`, `reads` and `rangestream` implement the requests. `validate` rejects invalid ones before
  they are proposed, with the errors in `errors`.
- `encoding` has the hand-written protobuf encoders.
"""

from raftkv_node.store.reads.views import ColdRead

from .commands import Batch, decode_batch, encode_batch
from .errors import CommandError, EtcdError, StoreCorrupt, StoreError, StoreNewer, StoreUnusable, UnknownCommand
from .store import ApplyResult, PendingCompaction, Store

__all__ = [
    "ApplyResult",
    "Batch",
    "ColdRead",
    "CommandError",
    "EtcdError",
    "PendingCompaction",
    "Store",
    "StoreCorrupt",
    "StoreError",
    "StoreNewer",
    "StoreUnusable",
    "UnknownCommand",
    "decode_batch",
    "encode_batch",
]
