"""Applies lease commands: grant, revoke, expire and TTL checkpoint.

A client can revoke a lease at any time. An expiry is decided by a leader, and is valid only in that leader's term and
for the lease that existed at the time (E3). Otherwise it could override keep-alives that another leader has
acknowledged, or delete a newer lease with the same id.
"""

from __future__ import annotations

from collections.abc import Iterator
from struct import Struct
from typing import Final

from google.protobuf.message import DecodeError

from raftkv_node.pb import rpc_pb2
from raftkv_node.store import commands
from raftkv_node.store.budget import Budget
from raftkv_node.store.encoding import HeaderEncoder, varint
from raftkv_node.store.errors import (
    LEASE_EXISTS,
    LEASE_NOT_FOUND,
    LEASE_TTL_TOO_LARGE,
    MALFORMED_REQUEST,
    CommandError,
    EtcdError,
)
from raftkv_node.store.lease.missing import (
    orphaned_keys,
)
from raftkv_node.store.mvcc.state import Mvcc

MAX_TTL_SECONDS: Final = 9_000_000_000
"""The maximum lease TTL, as in etcd."""
LEADER_STAMP: Final = Struct(">QQ")
"""The prefix of an expiry or checkpoint: the deciding leader's term, and its applied index at that time."""
SIGNED_LEASE_ID: Final = Struct(">q")
EXPIRY_BYTES: Final = LEADER_STAMP.size + SIGNED_LEASE_ID.size
CHECKPOINT: Final = Struct(">qq")
"""A checkpoint: a lease id and its remaining seconds. 0 means that the lease was renewed since the last checkpoint."""


def apply_lease(
    kind: int, payload: bytes, term: int, mvcc: Mvcc, header: HeaderEncoder, budget: Budget
) -> Iterator[bytes | EtcdError | None]:
    """Applies one lease command from an entry of `term`.

    Yields None for each pause, and then the encoded response or the error for the client.
    """
    if kind in (commands.LEASE_GRANT, commands.LEASE_GRANT_WITH_ID):
        client_chose_id = kind == commands.LEASE_GRANT_WITH_ID
        yield _grant(rpc_pb2.LeaseGrantRequest.FromString(payload), client_chose_id, mvcc, header)
    elif kind == commands.LEASE_REVOKE:
        yield from _revoke(rpc_pb2.LeaseRevokeRequest.FromString(payload).ID, mvcc, header, budget)
    elif kind == commands.LEASE_CHECKPOINT:
        yield _apply_checkpoints(payload, term, mvcc)
    elif kind != commands.LEASE_EXPIRE:
        raise CommandError(f"command kind {kind} is not a lease command")
    elif len(payload) != EXPIRY_BYTES:
        yield MALFORMED_REQUEST
    else:
        leader_term, leader_index = LEADER_STAMP.unpack_from(payload)
        lease = expiring_lease_id(payload)
        if leader_term == term and mvcc.leases.existed_at(lease, leader_index):
            yield from _revoke(lease, mvcc, header, budget)
        else:
            yield LEASE_NOT_FOUND


def named_leases(kind: int, payload: bytes) -> list[int]:
    """Returns the ids of the leases that a lease command may change. A malformed command changes none."""
    if kind == commands.LEASE_EXPIRE:
        return [expiring_lease_id(payload)] if len(payload) == EXPIRY_BYTES else []
    if kind == commands.LEASE_CHECKPOINT:
        checkpoints = payload[LEADER_STAMP.size :]
        return [] if len(checkpoints) % CHECKPOINT.size else [item[0] for item in CHECKPOINT.iter_unpack(checkpoints)]
    try:
        if kind == commands.LEASE_REVOKE:
            return [rpc_pb2.LeaseRevokeRequest.FromString(payload).ID]
        return [rpc_pb2.LeaseGrantRequest.FromString(payload).ID]
    except DecodeError:
        return []


def expiring_lease_id(payload: bytes) -> int:
    """Returns the lease id from a `LEASE_EXPIRE` payload."""
    lease: int = SIGNED_LEASE_ID.unpack_from(payload, LEADER_STAMP.size)[0]
    return lease


def _grant(
    request: rpc_pb2.LeaseGrantRequest, client_chose_id: bool, mvcc: Mvcc, header: HeaderEncoder
) -> bytes | EtcdError:
    lease, ttl = request.ID, request.TTL
    if not lease:
        return LEASE_NOT_FOUND
    if ttl > MAX_TTL_SECONDS:
        return LEASE_TTL_TOO_LARGE
    if lease in mvcc.leases.ttls:
        return LEASE_EXISTS
    mvcc.leases.grant(lease, ttl, client_chose_id, mvcc.chunk)
    if lease in mvcc.leases.orphans:  # A restart would attach these keys, so every member must do so now (E8).
        for key in orphaned_keys(mvcc, lease):
            mvcc.leases.attach(key, lease)
        del mvcc.leases.orphans[lease]
    return b"".join((header.field(mvcc.revision), b"\x10", varint(lease), b"\x18", varint(ttl)))


def _revoke(lease: int, mvcc: Mvcc, header: HeaderEncoder, budget: Budget) -> Iterator[bytes | EtcdError | None]:
    """Deletes a lease and all its keys in one revision. The lease exists until that revision is closed (E2)."""
    leases = mvcc.leases
    if lease not in leases.ttls:
        yield LEASE_NOT_FOUND
        return
    mvcc.begin()
    while keys := leases.keys(lease, budget.slice_keys):
        for key in keys:
            mvcc.delete(key)
        if budget.spend(len(keys)):
            yield None
    leases.delete(lease, mvcc.chunk)
    yield header.field(mvcc.end())


def _apply_checkpoints(payload: bytes, term: int, mvcc: Mvcc) -> bytes | EtcdError:
    if len(payload) % CHECKPOINT.size != LEADER_STAMP.size % CHECKPOINT.size or len(payload) < LEADER_STAMP.size:
        return MALFORMED_REQUEST
    leader_term, leader_index = LEADER_STAMP.unpack_from(payload)
    if leader_term == term:
        for lease, seconds in CHECKPOINT.iter_unpack(payload[LEADER_STAMP.size :]):
            if mvcc.leases.existed_at(lease, leader_index):
                mvcc.leases.checkpoint(lease, seconds, mvcc.chunk)
    return b""
