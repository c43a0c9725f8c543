"""The store: etcd's multi-version key space on LMDB, independent of transport and consensus.

The packages are layers, listed from the top. `pyproject.toml` names the few imports that point upwards.

- `watch` sends changes to clients.
- `store` has `Store`, the interface for the rest of the member. `recovery` rebuilds its state from the backend.
- `reads` serves ranges, read-only transactions and hashes at a fixed revision.
- `apply` applies log entries.
- `mvcc` holds the in-memory index and cache and the quotas per prefix, and compacts history.
- `auth` has users, roles and permission checks. `lease` has the leases and their keys.
- `backend` owns the LMDB file and its snapshots.

All layers share the remaining modules. `commands` defines the contents of a log entry. `validate` rejects invalid
requests before they are proposed, with the errors in `errors`. `encoding` and `ranges` encode records and responses.
`budget` lets long commands pause.
"""
