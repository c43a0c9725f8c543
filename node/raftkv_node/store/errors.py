"""The store's errors. Membership and availability errors are in `api/errors.py`.

Clients compare the text of etcd's errors, so each text is defined here exactly once, with its gRPC status code. The
code is a plain integer because the store does not depend on a transport.

`EtcdError` rejects one request and changes nothing. `StoreError` and its subclasses mean that this member's store
cannot continue.
"""

from __future__ import annotations

from raftkv_node.adr.errors import Newer

CANCELLED = 1
UNKNOWN = 2
INVALID_ARGUMENT = 3
DEADLINE_EXCEEDED = 4
NOT_FOUND = 5
PERMISSION_DENIED = 7
RESOURCE_EXHAUSTED = 8
FAILED_PRECONDITION = 9
OUT_OF_RANGE = 11
UNIMPLEMENTED = 12
INTERNAL = 13
UNAVAILABLE = 14
DATA_LOSS = 15
UNAUTHENTICATED = 16


class EtcdError(Exception):
    """An error response for a client: a gRPC status code and etcd's exact message."""

    def __init__(self, grpc_code: int, message: str) -> None:
        super().__init__(message)
        self.grpc_code = grpc_code
        self.message = message

    def fresh(self) -> EtcdError:
        """Returns a copy to raise.

        A raised exception keeps its traceback, and everything that its frames reference. Raising the shared constants
        would therefore leak requests and their values.
        """
        return EtcdError(self.grpc_code, self.message)

    def __eq__(self, other: object) -> bool:
        return isinstance(other, EtcdError) and (self.grpc_code, self.message) == (other.grpc_code, other.message)

    def __hash__(self) -> int:
        return hash((self.grpc_code, self.message))

    def __repr__(self) -> str:
        return f"EtcdError({self.grpc_code}, {self.message!r})"


class StoreError(Exception):
    """The store cannot be opened or cannot continue. The message explains the cause to an administrator."""


class StoreUnusable(StoreError):
    """The store cannot be used at present, but shows no sign of corruption. The message names the problem to fix."""


class StoreCorrupt(StoreError):
    """The store's files are inconsistent."""


class StoreDamaged(StoreCorrupt):
    """The backend's file failed its verification. A peer's data can repair it."""

    def __init__(self, message: str, needs_snapshot: bool = False) -> None:
        super().__init__(message)
        self.needs_snapshot = needs_snapshot
        """Whether fetching single records or items cannot repair the damage."""
        self.record_id = b""
        """The damaged record, if the error concerns a single one."""


class StoreNewer(Newer, StoreUnusable):
    """The store's files, or a snapshot to be installed, were written by a newer release."""


class IndexBroken(StoreError):
    """An exception has interrupted a change of the index in memory, which may now lack keys."""


class CommandError(StoreError):
    """A log entry's bytes are not a command batch."""


class UnknownCommand(Newer, CommandError):
    """A command of a newer release.  Skipping it would let members diverge, so the node must stop."""


def _error(code: int, text: str) -> EtcdError:
    return EtcdError(code, "etcdserver: " + text)


# Requests that can never succeed.
EMPTY_KEY = _error(INVALID_ARGUMENT, "key is not provided")
KEY_NOT_FOUND = _error(INVALID_ARGUMENT, "key not found")
VALUE_PROVIDED = _error(INVALID_ARGUMENT, "value is provided")
LEASE_PROVIDED = _error(INVALID_ARGUMENT, "lease is provided")
TOO_MANY_OPERATIONS = _error(INVALID_ARGUMENT, "too many operations in txn request")
DUPLICATE_KEY = _error(INVALID_ARGUMENT, "duplicate key given in txn request")
INVALID_SORT_OPTION = _error(INVALID_ARGUMENT, "invalid sort option")
BAD_MEMBER_URLS = _error(INVALID_ARGUMENT, "given member URLs are invalid")
REQUEST_TOO_LARGE = _error(INVALID_ARGUMENT, "request is too large")

# Revisions.
COMPACTED = _error(OUT_OF_RANGE, "mvcc: required revision has been compacted")
FUTURE_REVISION = _error(OUT_OF_RANGE, "mvcc: required revision is a future revision")

# Limits.
NO_SPACE = _error(RESOURCE_EXHAUSTED, "mvcc: database space exceeded")
TOO_MANY_REQUESTS = _error(RESOURCE_EXHAUSTED, "too many requests")

# Alarms.
CORRUPT = _error(DATA_LOSS, "corrupt cluster")

# Replica clusters.
REPLICA_READ_ONLY = EtcdError(
    FAILED_PRECONDITION,
    "raftkv: this is a read-only replica cluster; write to its source cluster, or cut over or promote the replica",
)
REPLICA_LOADING = EtcdError(
    UNAVAILABLE, "raftkv: this replica cluster is loading a snapshot from its source cluster; retry later"
)

# Leases.
LEASE_NOT_FOUND = _error(NOT_FOUND, "requested lease not found")
LEASE_EXISTS = _error(FAILED_PRECONDITION, "lease already exists")
LEASE_TTL_TOO_LARGE = _error(OUT_OF_RANGE, "too large lease TTL")

# Users and roles.
AUTH_NOT_ENABLED = _error(FAILED_PRECONDITION, "authentication is not enabled")
ROOT_USER_MISSING = _error(FAILED_PRECONDITION, "root user does not exist")
ROOT_ROLE_MISSING = _error(FAILED_PRECONDITION, "root user does not have root role")
USER_EXISTS = _error(FAILED_PRECONDITION, "user name already exists")
USER_EMPTY = _error(INVALID_ARGUMENT, "user name is empty")
USER_NOT_FOUND = _error(FAILED_PRECONDITION, "user name not found")
ROLE_EXISTS = _error(FAILED_PRECONDITION, "role name already exists")
ROLE_NOT_FOUND = _error(FAILED_PRECONDITION, "role name not found")
ROLE_EMPTY = _error(INVALID_ARGUMENT, "role name is empty")
ROLE_NOT_GRANTED = _error(FAILED_PRECONDITION, "role is not granted to the user")
PERMISSION_NOT_GIVEN = _error(INVALID_ARGUMENT, "permission not given")
PERMISSION_NOT_GRANTED = _error(FAILED_PRECONDITION, "permission is not granted to the role")
INVALID_AUTH_MANAGEMENT = _error(INVALID_ARGUMENT, "invalid auth management")
AUTH_FAILED = _error(INVALID_ARGUMENT, "authentication failed, invalid user ID or password")
NO_PASSWORD_USER = EtcdError(UNKNOWN, "auth: authentication failed, password was given for no password user")
AUTH_OLD_REVISION = _error(INVALID_ARGUMENT, "revision of auth store is old")
INVALID_AUTH_TOKEN = _error(UNAUTHENTICATED, "invalid auth token")
PERMISSION = _error(PERMISSION_DENIED, "permission denied")
NAME_TOO_LONG = EtcdError(INVALID_ARGUMENT, "raftkv: user or role name is too long; the maximum is 255 bytes")

# Others.
WATCH_CANCELED = _error(CANCELLED, "watch canceled")
REQUEST_CANCELED = _error(CANCELLED, "request canceled")
STREAM_WITH_SORT = EtcdError(UNIMPLEMENTED, "RangeStream does not support custom sort orders")
STREAM_WITH_FILTER = EtcdError(UNIMPLEMENTED, "RangeStream does not support revision filters")
MALFORMED_REQUEST = EtcdError(INTERNAL, "grpc: error unmarshalling request")
"""The payload is not a valid message of the method's type. This is the status that any gRPC server returns for that."""

HISTORY_COMPACTED = EtcdError(
    UNAVAILABLE, "raftkv: the revision that was being sent has been compacted; restart the watch"
)
"""A RaftKV-specific error. Clients retry the watch and then learn the compact revision."""

# Cancel reasons for watches. They are sent in a WatchResponse, not as a gRPC status.
WATCH_DUPLICATE_ID = "mvcc: duplicate watch ID provided on the WatchStream"
WATCH_EMPTY_RANGE = "mvcc: watcher range is empty"
WATCH_COMPACTED = COMPACTED.message
