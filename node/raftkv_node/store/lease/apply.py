"""Applies lease commands: grant, revoke, expire and TTL checkpoint.

A client can revoke a lease at any time. An expiry is decided by a leader, and is valid only in that leader's term and
for the lease that existed at the time (E3). Otherwise it could override keep-alives that another leader has
acknowledged, or delete a newer lease with the same id.
"""

from __future__ import annotations

from struct import Struct
from typing import Final

from raftkv_node.pb import rpc_pb2
from raftkv_node.store import commands
from raftkv_node.store.encoding import HeaderEncoder, varint
from raftkv_node.store.errors import (
    LEASE_EXISTS,
    LEASE_NOT_FOUND,
    LEASE_TTL_TOO_LARGE,
    MALFORMED_REQUEST,
    CommandError,
    EtcdError,
)
from raftkv_node.store.mvcc.state import Mvcc
from raftkv_node.store.yielding import YIELD_EVERY, give_way

MAX_TTL_SECONDS: Final = 9_000_000_000
"""The maximum lease TTL, as in etcd."""
DECIDED: Final = Struct(">QQ")
"""The prefix of an expiry or checkpoint: the deciding leader's term, and its applied index at that time."""
LEASE_NUMBER: Final = Struct(">q")
EXPIRY_BYTES: Final = DECIDED.size + LEASE_NUMBER.size
REMAINING: Final = Struct(">qq")
"""A checkpoint: a lease id and its remaining seconds. 0 means that the lease was renewed since the last checkpoint."""


def apply_lease(kind: int, payload: bytes, term: int, mvcc: Mvcc, header: HeaderEncoder) -> bytes | EtcdError:
    """Applies one lease command from an entry of `term`. Returns the encoded response, or the error for the client."""
    if kind in (commands.LEASE_GRANT, commands.LEASE_GRANT_CHOSEN):
        is_chosen = kind == commands.LEASE_GRANT_CHOSEN
        return _grant(rpc_pb2.LeaseGrantRequest.FromString(payload), is_chosen, mvcc, header)
    if kind == commands.LEASE_REVOKE:
        return _end(rpc_pb2.LeaseRevokeRequest.FromString(payload).ID, mvcc, header)
    if kind == commands.LEASE_EXPIRE:
        if len(payload) != EXPIRY_BYTES:
            return MALFORMED_REQUEST
        decided_in, known = DECIDED.unpack_from(payload)
        lease = lease_that_expires(payload)
        counts = decided_in == term and mvcc.leases.is_known(lease, known)
        return _end(lease, mvcc, header) if counts else LEASE_NOT_FOUND
    if kind == commands.LEASE_REMAINING:
        return _tell_remaining(payload, term, mvcc)
    raise CommandError(f"{kind} is no command of leases")


def lease_that_expires(payload: bytes) -> int:
    """Returns the lease id from a `LEASE_EXPIRE` payload."""
    lease: int = LEASE_NUMBER.unpack_from(payload, DECIDED.size)[0]
    return lease


def _grant(request: rpc_pb2.LeaseGrantRequest, is_chosen: bool, mvcc: Mvcc, header: HeaderEncoder) -> bytes | EtcdError:
    lease, ttl = request.ID, request.TTL
    if not lease:
        return LEASE_NOT_FOUND
    if ttl > MAX_TTL_SECONDS:
        return LEASE_TTL_TOO_LARGE
    if lease in mvcc.leases.ttls:
        return LEASE_EXISTS
    mvcc.leases.grant(lease, ttl, is_chosen, mvcc.chunk)
    return b"".join((header.field(mvcc.revision), b"\x10", varint(lease), b"\x18", varint(ttl)))


def _end(lease: int, mvcc: Mvcc, header: HeaderEncoder) -> bytes | EtcdError:
    """Deletes a lease and all its keys in one revision. Returns the encoded response or LEASE_NOT_FOUND."""
    leases = mvcc.leases
    if lease not in leases.ttls:
        return LEASE_NOT_FOUND
    mvcc.begin()
    for at, key in enumerate(leases.keys(lease)):
        if not at % YIELD_EVERY:
            give_way()
        mvcc.delete(key)
    leases.end(lease, mvcc.chunk)
    return header.field(mvcc.end())


def _tell_remaining(payload: bytes, term: int, mvcc: Mvcc) -> bytes | EtcdError:
    if len(payload) % REMAINING.size != DECIDED.size % REMAINING.size or len(payload) < DECIDED.size:
        return MALFORMED_REQUEST
    decided_in, known = DECIDED.unpack_from(payload)
    if decided_in == term:
        for lease, seconds in REMAINING.iter_unpack(payload[DECIDED.size :]):
            if mvcc.leases.is_known(lease, known):
                mvcc.leases.tell_remaining(lease, seconds, mvcc.chunk)
    return b""
