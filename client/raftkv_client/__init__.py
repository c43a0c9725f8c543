"""A client for RaftKV and for any other cluster that serves the etcd v3 API.

`Client` is synchronous and thread-safe. `raftkv_client.aio.Client` has the same API for asyncio. Both are thin
wrappers. Each operation is implemented once, as a "flow": a generator that yields I/O steps and does no I/O itself (see
`steps`).

`members` selects the member for each request and decides on retries, and `logins` obtains the token. `watching`,
`caching`, `leases` and `locks` implement the features that outlive a single request. `threads` and `tasks` execute the
steps on the pool in `channels`. `iterators` releases the stream of an `async for` loop that was left.
"""

from raftkv_client.client import Cache, Client, Leaders, Leadership, Lease, Lock, Watch
from raftkv_client.connections import Tls
from raftkv_client.errors import Compacted, DeadlineExceeded, Error, LeaseLost, PermissionDenied, Unavailable
from raftkv_client.transactions import Compare, Delete, Get, Key, Operation, Put, Txn, TxnResult
from raftkv_client.values import Deleted, Event, KeyValue, Range, Snapshot, Written

__all__ = [
    "Cache",
    "Client",
    "Compacted",
    "Compare",
    "DeadlineExceeded",
    "Delete",
    "Deleted",
    "Error",
    "Event",
    "Get",
    "Key",
    "KeyValue",
    "Leaders",
    "Leadership",
    "Lease",
    "LeaseLost",
    "Lock",
    "Operation",
    "PermissionDenied",
    "Put",
    "Range",
    "Snapshot",
    "Tls",
    "Txn",
    "TxnResult",
    "Unavailable",
    "Watch",
    "Written",
]
