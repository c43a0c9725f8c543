"""The command batch, which is the payload of one Raft log entry.

All requests that a member proposes in one turn (event loop iteration) form one entry. Each table in the layout can be
decoded in a single operation. The requests stay opaque until they are applied::

    version u8 = 1 | origin member id u64 | first sequence u64 | count u32       (big-endian)
    kinds     count * u8
    lengths   count * u32                                                        (big-endian)
    payloads  back to back: the serialised protobuf requests, as the client sent them

The origin member numbers the requests consecutively from `first_seq`, and uses the numbers to find the waiting calls.

Version 2 has the same layout, but a length with the bit `COMPRESSED` belongs to a payload that is compressed with LZ4.
A batch without such a payload always has version 1.
"""

from __future__ import annotations

import struct
from collections.abc import Mapping, Sequence
from typing import Final, final

from mypy_extensions import mypyc_attr

from raftkv_node._engine import lz4_decompress
from raftkv_node.store.errors import CommandError, UnknownCommand

VERSION: Final = 1
COMPRESSED_VERSION: Final = 2
COMPRESSED: Final = 1 << 31
MAX_COMPRESSED_REQUEST_BYTES: Final = 2 << 20
"""The maximum original size of a compressed payload. A larger one would occupy the event loop for too long."""

PUT: Final = 1
DELETE_RANGE: Final = 2
TXN: Final = 3
COMPACT: Final = 4
MEMBER_ATTRIBUTES: Final = 5
"""Payload: an `etcdserverpb.Member` with ID, name and clientURLs."""

LEASE_GRANT: Final = 16
"""Payload: a LeaseGrantRequest with a generated id that was never used before, and the final TTL."""
LEASE_GRANT_WITH_ID: Final = 17
"""Like LEASE_GRANT, but the client chose the id, so an earlier lease may have had the same id."""
LEASE_REVOKE: Final = 18
LEASE_EXPIRE: Final = 19
"""Payload: `lease.apply.LEADER_STAMP`, followed by the lease id."""
LEASE_CHECKPOINT: Final = 20
"""A checkpoint of remaining TTLs. Payload: `LEADER_STAMP`, followed by any number of `CHECKPOINT`."""
LEASE_KINDS: Final = frozenset((LEASE_GRANT, LEASE_GRANT_WITH_ID, LEASE_REVOKE, LEASE_EXPIRE, LEASE_CHECKPOINT))

USER_ADD: Final = 36
"""Payload: an AuthUserAddRequest with the password's bcrypt hash, as text, in place of the password."""
USER_DELETE: Final = 37
USER_CHANGE_PASSWORD: Final = 38
"""Payload: an AuthUserChangePasswordRequest with the password's bcrypt hash, as text, in place of the password."""
USER_GRANT_ROLE: Final = 39
USER_REVOKE_ROLE: Final = 40
ROLE_ADD: Final = 41
ROLE_DELETE: Final = 42
ROLE_GRANT_PERMISSION: Final = 43
ROLE_REVOKE_PERMISSION: Final = 44
AUTH_ENABLE: Final = 45
AUTH_DISABLE: Final = 46
LOG_IN: Final = 47
"""Payload: `auth.apply.encode_login`."""
USER_SET_PASSWORD_ONLY: Final = 49
"""Payload: an `admin.SetPasswordOnlyRequest`. Requires feature level 5."""
AUTH_KINDS: Final = frozenset((*range(USER_ADD, LOG_IN + 1), USER_SET_PASSWORD_ONLY))

CALLER: Final = 48
"""Sets the caller for the following requests in the batch, up to the next CALLER. Payload: `checks.encode_caller`,
or empty for an unauthenticated caller."""
ALARM: Final = 64
"""Payload: a client's AlarmRequest that raises or disarms an alarm."""
AUTOMATIC_ALARM: Final = 65
"""Like ALARM, but issued automatically by a member. It does not affect alarms that a client raised."""
ALARM_KINDS: Final = frozenset((ALARM, AUTOMATIC_ALARM))

FOLLOW: Final = 80
"""Payload: an `admin.FollowStep`."""
TIME: Final = 90
"""A timestamp. Payload: `TIMESTAMP`. All earlier entries were in the log by that time, according to the clock of the
leader that appended it. Timestamps increase along the log."""
TIMESTAMP: Final = struct.Struct(">Q")
"""A Unix time in milliseconds."""
RAISE_REVISION: Final = 91
"""Sets a restored cluster's first revision, and compacts the history. Payload: `RAISE_REVISION_PAYLOAD`. A restore
creates its cluster at feature level 5, which this command requires."""
RAISE_REVISION_PAYLOAD: Final = struct.Struct(">qq")
"""The revision from which the command has no effect, and the new revision."""

QUOTA_SET: Final = 96
"""Payload: an `admin.Quota`."""
QUOTA_DELETE: Final = 97
"""Payload: an `admin.DeleteQuotaRequest`."""
QUOTA_KINDS: Final = frozenset((QUOTA_SET, QUOTA_DELETE))
COPY_LIMIT: Final = 98
"""Limits the values that the following requests of an entry copy with `ignore_value`. Payload: `COPY_LIMIT_PAYLOAD`."""
COPY_LIMIT_PAYLOAD: Final = struct.Struct(">Q?")
"""The limit in bytes, and whether it is the remaining database quota of the member that proposed the entry."""

INTERNAL_KINDS: Final = frozenset(
    (MEMBER_ATTRIBUTES, LEASE_EXPIRE, LEASE_CHECKPOINT, LOG_IN, AUTOMATIC_ALARM, FOLLOW, TIME, COPY_LIMIT, *QUOTA_KINDS)
) | {USER_SET_PASSWORD_ONLY, RAISE_REVISION}
"""Kinds that need no permission check when applied. Members either issue them on their own, or check the permission
before proposing, after a linearizable read."""

LOG_COMMAND_DESCRIPTION: Final = "a command in the log"
"""The description of the unsupported item in an `UnknownCommand` error."""

# Reserved kind numbers: up to 31 for leases, 32 to 63 for authentication, 64 to 79 for alarms and versions, 80 to 89
# for replica clusters, 90 to 95 for time, 96 to 99 for quotas.
NAMES: Final[Mapping[int, str]] = {
    PUT: "Put",
    DELETE_RANGE: "DeleteRange",
    TXN: "Txn",
    COMPACT: "Compact",
    MEMBER_ATTRIBUTES: "MemberAttributes",
    LEASE_GRANT: "LeaseGrant",
    LEASE_GRANT_WITH_ID: "LeaseGrantWithId",
    LEASE_REVOKE: "LeaseRevoke",
    LEASE_EXPIRE: "LeaseExpire",
    LEASE_CHECKPOINT: "LeaseCheckpoint",
    USER_ADD: "UserAdd",
    USER_DELETE: "UserDelete",
    USER_CHANGE_PASSWORD: "UserChangePassword",
    USER_GRANT_ROLE: "UserGrantRole",
    USER_REVOKE_ROLE: "UserRevokeRole",
    ROLE_ADD: "RoleAdd",
    ROLE_DELETE: "RoleDelete",
    ROLE_GRANT_PERMISSION: "RoleGrantPermission",
    ROLE_REVOKE_PERMISSION: "RoleRevokePermission",
    AUTH_ENABLE: "AuthEnable",
    AUTH_DISABLE: "AuthDisable",
    LOG_IN: "LogIn",
    USER_SET_PASSWORD_ONLY: "UserSetPasswordOnly",
    CALLER: "Caller",
    ALARM: "Alarm",
    AUTOMATIC_ALARM: "AutomaticAlarm",
    FOLLOW: "Follow",
    TIME: "Time",
    RAISE_REVISION: "RaiseRevision",
    QUOTA_SET: "QuotaSet",
    QUOTA_DELETE: "QuotaDelete",
    COPY_LIMIT: "CopyLimit",
}
"""The name of each kind in messages. A member stops at a kind that is missing here."""
_KNOWN: Final = bytes(sorted(NAMES))

_HEADER: Final = struct.Struct(">BQQI")
_HEADER_BYTES: Final = _HEADER.size
_LENGTH: Final = struct.Struct(">I")
_HEADER_OF_ONE: Final = struct.Struct(">BQQIBI")
"""The header and tables of a batch with a single request, which is typical when only one client is writing."""
MAX_BATCH_REQUESTS: Final = 1 << 20
"""Maximum requests per batch. Both the encoder and the decoder enforce it."""


@final
@mypyc_attr(acyclic=True)
class Batch:
    """A decoded command batch. `kinds[i]` is the command kind of `payloads[i]`."""

    __slots__ = ("first_seq", "kinds", "origin", "payloads")

    def __init__(self, origin: int, first_seq: int, kinds: bytes, payloads: list[bytes]) -> None:
        self.origin: Final = origin
        self.first_seq: Final = first_seq
        self.kinds: Final = kinds
        self.payloads: Final = payloads


def encode_batch(origin: int, first_seq: int, kinds: bytes | Sequence[int], payloads: Sequence[bytes]) -> bytes:
    """Encodes a batch. Raises `CommandError` if `kinds` and `payloads` differ in length or are too long."""
    count = len(payloads)
    if len(kinds) != count or count > MAX_BATCH_REQUESTS:
        raise CommandError(f"cannot encode a command batch with {len(kinds)} command kinds and {count} payloads")
    try:
        if count == 1:
            return _HEADER_OF_ONE.pack(VERSION, origin, first_seq, 1, kinds[0], len(payloads[0])) + payloads[0]
        return b"".join(
            (
                _HEADER.pack(VERSION, origin, first_seq, count),
                bytes(kinds),
                struct.pack(f">{count}I", *map(len, payloads)),
                *payloads,
            )
        )
    except (struct.error, ValueError) as error:
        raise CommandError(f"cannot encode a command batch: {error}") from None


def encode_compressed_batch(
    origin: int, first_seq: int, kinds: bytes, payloads: Sequence[bytes], compressed: Mapping[int, bytes]
) -> bytes:
    """Encodes a batch in which `compressed` replaces the payloads at its positions."""
    stored = list(payloads)
    lengths = [len(payload) for payload in payloads]
    for at, payload in compressed.items():
        stored[at], lengths[at] = payload, len(payload) | COMPRESSED
    head = _HEADER.pack(COMPRESSED_VERSION, origin, first_seq, len(stored))
    return b"".join((head, kinds, struct.pack(f">{len(stored)}I", *lengths), *stored))


def _has_header(data: bytes) -> bool:
    return len(data) >= _HEADER_BYTES and VERSION <= data[0] <= COMPRESSED_VERSION


def origin_of(data: bytes) -> tuple[int, int]:
    """Returns a batch's (origin, first sequence) without decoding it. Raises `CommandError` for a bad header."""
    if not _has_header(data):
        raise _invalid_batch(data)
    header = _HEADER.unpack_from(data)
    return header[1], header[2]


def _invalid_batch(data: bytes) -> CommandError:
    """Returns the error for data that is not a batch of a supported version."""
    if data and data[0] > COMPRESSED_VERSION:
        return UnknownCommand(LOG_COMMAND_DESCRIPTION, f"a batch of version {data[0]}")
    return CommandError(
        f"a log entry of {len(data)} bytes has no valid command batch header (first byte: {data[:1].hex()})"
    )


def kinds_table(data: bytes) -> tuple[int, int]:
    """Returns the offset of a batch's kinds table and the request count, or (0, 0) if `data` is not a batch.

    The lengths and payloads follow the kinds.
    """
    if not _has_header(data):
        return 0, 0
    return _HEADER_BYTES, int.from_bytes(data[17:_HEADER_BYTES], "big")


def contains_kind(data: bytes, kind: int) -> bool:
    """Returns whether an encoded batch contains a request of `kind`, without decoding the batch."""
    offset, count = kinds_table(data)
    return data.find(kind, offset, offset + count) >= 0


def is_compressed(data: bytes) -> bool:
    """Returns whether an encoded batch has a compressed request, so that it may be much larger when it is decoded."""
    return len(data) > 0 and data[0] == COMPRESSED_VERSION


def decode_batch(data: bytes, skip_compressed: bool = False) -> Batch:
    """Decodes a batch. With `skip_compressed`, the payloads of compressed requests, which are all writes, are empty.

    Raises `CommandError` unless `data` is exactly one valid batch, and `UnknownCommand` if its version is too new.
    """
    if not _has_header(data):
        raise _invalid_batch(data)
    header = _HEADER.unpack_from(data)
    count: int = header[3]
    end = _HEADER_BYTES + count * 5
    if count > MAX_BATCH_REQUESTS or len(data) < end:
        raise CommandError(f"a command batch of {len(data)} bytes is too short for its {count} requests")
    kinds = data[_HEADER_BYTES : _HEADER_BYTES + count]
    payloads: list[bytes] = []
    lengths: tuple[int, ...]
    if count == 1:
        lengths = _LENGTH.unpack_from(data, _HEADER_BYTES + 1)
    else:
        lengths = struct.unpack_from(f">{count}I", data, _HEADER_BYTES + count)
    for length in lengths:
        start = end
        if length >= COMPRESSED and is_compressed(data):
            end += length - COMPRESSED
            payloads.append(b"" if skip_compressed else _decompress(data[start:end]))
        else:
            end += length
            payloads.append(data[start:end])
    if end != len(data):
        raise CommandError(f"a command batch has {len(data)} bytes, but its length table requires {end}")
    return Batch(header[1], header[2], kinds, payloads)


def _decompress(payload: bytes) -> bytes:
    try:
        return lz4_decompress(payload, MAX_COMPRESSED_REQUEST_BYTES)
    except ValueError as error:
        raise CommandError(f"a command batch has an invalid compressed request: {error}") from None


def check_known(kinds: bytes) -> None:
    """Raises `UnknownCommand` if any kind is from a newer release. Call it before the batch has any effect."""
    if len(kinds) == 1 and kinds[0] in NAMES:
        return  # `translate` builds a table of 256 entries first.
    unknown = kinds.translate(None, _KNOWN)
    if unknown:
        raise UnknownCommand(LOG_COMMAND_DESCRIPTION, f"kind {unknown[0]}")
