"""Drives a store: one request per entry, results parsed."""

from __future__ import annotations

import tempfile
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any, NamedTuple, TypeVar

from google.protobuf.message import Message
from raftkv_node.pb import admin_pb2, auth_pb2, rpc_pb2
from raftkv_node.store import commands
from raftkv_node.store.auth.apply import encode_login
from raftkv_node.store.auth.sessions import hash_token
from raftkv_node.store.commands import Batch
from raftkv_node.store.errors import EtcdError
from raftkv_node.store.lease.apply import CHECKPOINT, LEADER_STAMP, SIGNED_LEASE_ID
from raftkv_node.store.mvcc.compaction import PendingCompaction
from raftkv_node.store.mvcc.entry import Entry
from raftkv_node.store.reads.cold import ColdRead
from raftkv_node.store.store import Store

from tests.support.storage import fast_directory

CLUSTER, MEMBER, TERM = 0xC1C2C3C4C5C6C7C8, 0xA1, 3


class Expiry(NamedTuple):
    """The command with which a leader expires a lease."""

    lease: int
    term: int = TERM
    known: int = 1 << 62

    def SerializeToString(self) -> bytes:
        return LEADER_STAMP.pack(self.term, self.known) + SIGNED_LEASE_ID.pack(self.lease)


class TtlCheckpoint(NamedTuple):
    """The command with which a leader checkpoints the remaining TTLs of leases."""

    seconds: dict[int, int]
    term: int = TERM
    known: int = 1 << 62

    def SerializeToString(self) -> bytes:
        return LEADER_STAMP.pack(self.term, self.known) + b"".join(
            CHECKPOINT.pack(*one) for one in self.seconds.items()
        )


class AsUser(NamedTuple):
    """Sets the caller of the following requests, and the auth revision that the caller's member had seen."""

    user: str
    revision: int = 1 << 62

    def SerializeToString(self) -> bytes:
        return self.revision.to_bytes(8, "big") + self.user.encode() if self.user else b""


class Login(NamedTuple):
    """The command that records a login after a member has verified the user's password."""

    token: bytes
    user: auth_pb2.User

    def SerializeToString(self) -> bytes:
        return encode_login(hash_token(self.token), self.user)


Request = Message | Expiry | TtlCheckpoint | AsUser | Login

KINDS: dict[type[Request], tuple[int, type[Message] | None]] = {
    rpc_pb2.PutRequest: (commands.PUT, rpc_pb2.PutResponse),
    rpc_pb2.DeleteRangeRequest: (commands.DELETE_RANGE, rpc_pb2.DeleteRangeResponse),
    rpc_pb2.TxnRequest: (commands.TXN, rpc_pb2.TxnResponse),
    rpc_pb2.CompactionRequest: (commands.COMPACT, rpc_pb2.CompactionResponse),
    rpc_pb2.Member: (commands.MEMBER_ATTRIBUTES, None),
    rpc_pb2.LeaseGrantRequest: (commands.LEASE_GRANT_WITH_ID, rpc_pb2.LeaseGrantResponse),
    rpc_pb2.LeaseRevokeRequest: (commands.LEASE_REVOKE, rpc_pb2.LeaseRevokeResponse),
    Expiry: (commands.LEASE_EXPIRE, rpc_pb2.LeaseRevokeResponse),
    TtlCheckpoint: (commands.LEASE_CHECKPOINT, None),
    rpc_pb2.AlarmRequest: (commands.ALARM, rpc_pb2.AlarmResponse),
    admin_pb2.FollowStep: (commands.FOLLOW, admin_pb2.FollowState),
    admin_pb2.Quota: (commands.QUOTA_SET, admin_pb2.QuotaUsage),
    admin_pb2.DeleteQuotaRequest: (commands.QUOTA_DELETE, admin_pb2.DeleteQuotaResponse),
    AsUser: (commands.CALLER, None),
    Login: (commands.LOG_IN, None),
    rpc_pb2.AuthEnableRequest: (commands.AUTH_ENABLE, rpc_pb2.AuthEnableResponse),
    rpc_pb2.AuthDisableRequest: (commands.AUTH_DISABLE, rpc_pb2.AuthDisableResponse),
    rpc_pb2.AuthUserAddRequest: (commands.USER_ADD, rpc_pb2.AuthUserAddResponse),
    rpc_pb2.AuthUserDeleteRequest: (commands.USER_DELETE, rpc_pb2.AuthUserDeleteResponse),
    rpc_pb2.AuthUserChangePasswordRequest: (commands.USER_CHANGE_PASSWORD, rpc_pb2.AuthUserChangePasswordResponse),
    rpc_pb2.AuthUserGrantRoleRequest: (commands.USER_GRANT_ROLE, rpc_pb2.AuthUserGrantRoleResponse),
    rpc_pb2.AuthUserRevokeRoleRequest: (commands.USER_REVOKE_ROLE, rpc_pb2.AuthUserRevokeRoleResponse),
    rpc_pb2.AuthRoleAddRequest: (commands.ROLE_ADD, rpc_pb2.AuthRoleAddResponse),
    rpc_pb2.AuthRoleDeleteRequest: (commands.ROLE_DELETE, rpc_pb2.AuthRoleDeleteResponse),
    rpc_pb2.AuthRoleGrantPermissionRequest: (commands.ROLE_GRANT_PERMISSION, rpc_pb2.AuthRoleGrantPermissionResponse),
    rpc_pb2.AuthRoleRevokePermissionRequest: (
        commands.ROLE_REVOKE_PERMISSION,
        rpc_pb2.AuthRoleRevokePermissionResponse,
    ),
}

M = TypeVar("M", bound=Message)


def fast_folder() -> tempfile.TemporaryDirectory[str]:
    """Returns a directory for one Hypothesis example. It is on tmpfs if available, because each store syncs."""
    return tempfile.TemporaryDirectory(dir=fast_directory())


def batch_of(*requests: Request) -> Batch:
    """Returns a batch of the requests after a round trip through its encoding."""
    kinds = bytes(KINDS[type(request)][0] for request in requests)
    payloads = [request.SerializeToString() for request in requests]
    return commands.decode_batch(commands.encode_batch(1, 1, kinds, payloads))


class Driver:
    """Drives a store that commits only on request, so that tests control when commits happen."""

    def __init__(self, path: Path, **options: Any) -> None:
        self.path = path
        self.options = {"cluster_id": CLUSTER, "member_id": MEMBER, "start_thread": False, **options}
        self.store = Store.open(path, **self.options)
        self.store.set_term(TERM)
        self.closed = False

    @property
    def index(self) -> int:
        return self.store.applied_index

    def apply(self, *requests: Request, want: bool = True) -> list[Any]:
        """Applies the requests as one entry, and returns the parsed responses and errors."""
        result = self.store.apply(self.index + 1, TERM, batch_of(*requests), None, want)
        return [] if result.results is None else self.parse(requests, result.results)

    def parse(self, requests: Sequence[Request], results: Sequence[Any]) -> list[Any]:
        """Parses the responses among the results of `requests`."""
        answers: list[Any] = []
        for request, answer in zip(requests, results, strict=True):
            response_type = KINDS[type(request)][1]
            if isinstance(answer, EtcdError | PendingCompaction) or response_type is None:
                answers.append(answer)
            else:
                answers.append(response_type.FromString(answer))  # type: ignore[attr-defined]
        return answers

    def put(self, key: bytes, value: bytes = b"", **more: Any) -> Any:
        return self.apply(rpc_pb2.PutRequest(key=key, value=value, **more))[0]

    def delete(self, key: bytes, range_end: bytes = b"", **more: Any) -> Any:
        return self.apply(rpc_pb2.DeleteRangeRequest(key=key, range_end=range_end, **more))[0]

    def txn(self, request: rpc_pb2.TxnRequest) -> Any:
        return self.apply(request)[0]

    def grant(self, lease: int, ttl: int = 60) -> Any:
        return self.apply(rpc_pb2.LeaseGrantRequest(ID=lease, TTL=ttl))[0]

    def revoke(self, lease: int) -> Any:
        return self.apply(rpc_pb2.LeaseRevokeRequest(ID=lease))[0]

    def expire(self, lease: int, *decided: int) -> Any:
        return self.apply(Expiry(lease, *decided))[0]

    def set_quota(self, prefix: bytes, **limits: Any) -> Any:
        return self.apply(admin_pb2.Quota(prefix=prefix, **limits))[0]

    def quota_usage(self) -> dict[bytes, tuple[int, int]]:
        """Returns the used keys and bytes of each quota, by prefix."""
        return {quota.prefix: (quota.used_keys, quota.used_bytes) for quota in self.store.quotas.ordered}

    def compact(self, revision: int, physical: bool = False) -> Any:
        return self.apply(rpc_pb2.CompactionRequest(revision=revision, physical=physical))[0]

    def run(self, read: bytes | ColdRead) -> bytes:
        return read if isinstance(read, bytes) else read.run()

    def range(self, key: bytes, range_end: bytes = b"", **more: Any) -> Any:
        """A parsed RangeResponse, or the error."""
        request = rpc_pb2.RangeRequest(key=key, range_end=range_end, **more)
        return self.start_ranges(request)()[0]

    def start_ranges(self, *requests: rpc_pb2.RangeRequest) -> Callable[[], list[Any]]:
        """Starts reads as the KV service does in one turn, with one job for all uncached single keys.

        The returned function does the workers' part, and returns a parsed RangeResponse or an error per request.
        """
        started: list[bytes | ColdRead | Entry | EtcdError] = []
        for request in requests:
            try:
                started.append(self.store.start_one_of_many(request))
            except EtcdError as error:
                started.append(error)
        entries = [read for read in started if isinstance(read, Entry)]
        cold_keys = self.store.start_keys(entries) if entries else None

        def finish() -> list[Any]:
            batched: list[bytes] = []
            if cold_keys is not None:
                batched = [response for part in cold_keys.responses() for response in part]
                cold_keys.close()
            responses: list[Any] = []
            for read in started:
                if isinstance(read, EtcdError):
                    responses.append(read)
                else:
                    encoded = batched.pop(0) if isinstance(read, Entry) else self.run(read)
                    responses.append(rpc_pb2.RangeResponse.FromString(encoded))
            return responses

        return finish

    def read_txn(self, request: rpc_pb2.TxnRequest) -> Any:
        """Returns a worker's response to a read-only Txn. The event loop's response, if any, must be the same."""
        cached = self.store.cached_txn(request)
        try:
            response = self.store.start_txn(request).run()
        except EtcdError as error:
            assert cached is None
            return error
        assert cached in (None, response)
        return rpc_pb2.TxnResponse.FromString(response)

    def hash(self, revision: int = 0) -> Any:
        try:
            return rpc_pb2.HashKVResponse.FromString(self.run(self.store.start_hash(revision)))
        except EtcdError as error:
            return error

    def commit(self, index: int | None = None) -> None:
        """Commits all applied entries, or those up to `index`."""
        self.store.set_durable_index(self.index if index is None else index)
        while self.store.backend.commit_now():
            pass
        assert self.store.failed is None

    def sweep(self) -> None:
        while self.store.background():
            pass

    def crash(self) -> None:
        """Closes the store and discards all uncommitted changes."""
        if not self.closed:
            self.closed = True
            self.store.close(commit=False)

    def reopen(self) -> Driver:
        self.crash()
        return Driver(self.path, **self.options)

    def close(self) -> None:
        self.crash()
