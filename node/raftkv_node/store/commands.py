"""The command batch: what one entry of the replicated log holds.

All requests that a member proposes in one turn travel as one entry.  The layout lets a member take the tables apart
with one operation each; what a request says stays opaque until it is applied::

    version u8 = 1 | origin member id u64 | first sequence u64 | count u32       (big-endian)
    kinds     count * u8
    lengths   count * u32                                                        (big-endian)
    payloads  back to back: the serialised protobuf requests, as the client sent them

The requests of a batch are numbered from `first_seq` by their origin, which finds its waiting callers by it.
"""

from __future__ import annotations

import struct
from collections.abc import Mapping, Sequence
from typing import Final, final

from mypy_extensions import mypyc_attr

from .errors import CommandError, UnknownCommand

VERSION: Final = 1

PUT: Final = 1
DELETE_RANGE: Final = 2
TXN: Final = 3
COMPACT: Final = 4
MEMBER_ATTRIBUTES: Final = 5
"""Payload: an `etcdserverpb.Member` with ID, name and clientURLs."""

LEASE_GRANT: Final = 16
"""Payload: a LeaseGrantRequest with an id that was never granted before, and with the time that will be granted."""
LEASE_GRANT_CHOSEN: Final = 17
"""The same with an id that a client has chosen: there may have been a lease of that id."""
LEASE_REVOKE: Final = 18
LEASE_EXPIRE: Final = 19
"""Payload: `leasing.DECIDED`, and the lease."""
LEASE_REMAINING: Final = 20
"""Payload: `leasing.DECIDED`, and any number of `leasing.REMAINING`."""
LEASE_KINDS: Final = frozenset((LEASE_GRANT, LEASE_GRANT_CHOSEN, LEASE_REVOKE, LEASE_EXPIRE, LEASE_REMAINING))

USER_ADD: Final = 36
"""Payload: an AuthUserAddRequest with the password's bcrypt hash, as text, in place of the password."""
USER_DELETE: Final = 37
USER_CHANGE_PASSWORD: Final = 38
"""Payload: an AuthUserChangePasswordRequest, as above."""
USER_GRANT_ROLE: Final = 39
USER_REVOKE_ROLE: Final = 40
ROLE_ADD: Final = 41
ROLE_DELETE: Final = 42
ROLE_GRANT_PERMISSION: Final = 43
ROLE_REVOKE_PERMISSION: Final = 44
AUTH_ENABLE: Final = 45
AUTH_DISABLE: Final = 46
LOG_IN: Final = 47
"""Payload: `account_changes.encode_login`."""
ACCOUNT_KINDS: Final = frozenset(range(USER_ADD, LOG_IN + 1))

CALLER: Final = 48
"""Says whose requests follow in the batch, up to the next one.  Payload: `permissions.encode_caller`, or nothing:
nobody's who has logged in."""
ALARM: Final = 64
"""Payload: an AlarmRequest of a client that raises or disarms one."""
ALARM_BY_ITSELF: Final = 65
"""The same of a member; it leaves alone what a client has raised."""
ALARM_KINDS: Final = frozenset((ALARM, ALARM_BY_ITSELF))

FOLLOW: Final = 80
"""Payload: an `admin.FollowStep`."""
TIME: Final = 90
"""Payload: `MOMENT`. By the clock of the leader that has appended it, all that stands before it in the log was there by
then. The moments rise along the log."""
MOMENT: Final = struct.Struct(">Q")
"""Unix milliseconds."""

OF_MEMBERS: Final = frozenset((MEMBER_ATTRIBUTES, LEASE_EXPIRE, LEASE_REMAINING, LOG_IN, ALARM_BY_ITSELF, FOLLOW, TIME))
"""What members propose of themselves, or let pass after they have asked for a permission: nobody needs one for it."""

IN_THE_LOG: Final = "a command in the log"
"""What `UnknownCommand` names."""

# Numbers kept free for what is to come: up to 31 leases, 32 to 63 authentication, 64 to 79 alarms and versions,
# 80 to 89 clusters that follow another one, 90 to 95 time.
LEVELS: Final[Mapping[int, int]] = {
    **dict.fromkeys((PUT, DELETE_RANGE, TXN, COMPACT, MEMBER_ATTRIBUTES), 0),
    **dict.fromkeys(LEASE_KINDS | ACCOUNT_KINDS | ALARM_KINDS | {CALLER, FOLLOW, TIME}, 1),
}
"""Kind to the feature level from which on it is proposed (L5): a member that does not know a kind stops there."""
HIGHEST_LEVEL: Final = max(LEVELS.values())
"""In a cluster that is there every kind may be proposed."""
_KNOWN: Final = bytes(sorted(LEVELS))

_HEADER: Final = struct.Struct(">BQQI")
_HEADER_BYTES: Final = _HEADER.size
_LENGTH: Final = struct.Struct(">I")
_HEADER_OF_ONE: Final = struct.Struct(">BQQIBI")
"""Header and tables of a batch of one request, as a lone client's."""
MAX_BATCH_REQUESTS: Final = 1 << 20
"""More requests in a batch are refused by encoder and decoder."""


@final
@mypyc_attr(acyclic=True)
class Batch:
    """A decoded command batch.  `kinds[i]` says what `payloads[i]` is."""

    __slots__ = ("first_seq", "kinds", "origin", "payloads")

    def __init__(self, origin: int, first_seq: int, kinds: bytes, payloads: list[bytes]) -> None:
        self.origin: Final = origin
        self.first_seq: Final = first_seq
        self.kinds: Final = kinds
        self.payloads: Final = payloads


def encode_batch(origin: int, first_seq: int, kinds: bytes | Sequence[int], payloads: Sequence[bytes]) -> bytes:
    """The bytes of a batch.  `CommandError` when the tables differ in length or are too long."""
    count = len(payloads)
    if len(kinds) != count or count > MAX_BATCH_REQUESTS:
        raise CommandError(f"a command batch of {len(kinds)} kinds and {count} payloads")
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
        raise CommandError(f"a command batch that cannot be encoded: {error}") from None


def origin_of(data: bytes) -> tuple[int, int]:
    """(origin, first sequence) of a batch, without taking it apart.  `CommandError` as by `decode_batch`."""
    if len(data) < _HEADER_BYTES or data[0] != VERSION:
        raise _no_batch(data)
    header = _HEADER.unpack_from(data)
    return header[1], header[2]


def _no_batch(data: bytes) -> CommandError:
    """Why these bytes are no batch of this version."""
    if data and data[0] > VERSION:
        return UnknownCommand(IN_THE_LOG, f"a batch of version {data[0]}")
    return CommandError(f"a command batch of {len(data)} bytes that begins with {data[:1].hex()}")


def tables_of(data: bytes) -> tuple[int, int]:
    """Where the kinds of a batch stand, and how many they are; lengths and payloads follow.  0, 0: it is no batch."""
    if len(data) < _HEADER_BYTES or data[0] != VERSION:
        return 0, 0
    return _HEADER_BYTES, int.from_bytes(data[17:_HEADER_BYTES], "big")


def holds(data: bytes, kind: int) -> bool:
    """Whether a batch has a request of that kind, without taking it apart."""
    at, count = tables_of(data)
    return data.find(kind, at, at + count) >= 0


def decode_batch(data: bytes) -> Batch:
    """Takes a batch apart.  `CommandError` when the bytes are not one, to the last byte; `UnknownCommand` when it is of
    a newer release."""
    if len(data) < _HEADER_BYTES or data[0] != VERSION:
        raise _no_batch(data)
    header = _HEADER.unpack_from(data)
    count: int = header[3]
    end = _HEADER_BYTES + count * 5
    if count > MAX_BATCH_REQUESTS or len(data) < end:
        raise CommandError(f"a command batch of {len(data)} bytes cannot hold the tables of {count} requests")
    kinds = data[_HEADER_BYTES : _HEADER_BYTES + count]
    payloads: list[bytes] = []
    lengths: tuple[int, ...]
    if count == 1:
        lengths = _LENGTH.unpack_from(data, _HEADER_BYTES + 1)
    else:
        lengths = struct.unpack_from(f">{count}I", data, _HEADER_BYTES + count)
    for length in lengths:
        start = end
        end += length
        payloads.append(data[start:end])
    if end != len(data):
        raise CommandError(f"a command batch of {len(data)} bytes whose tables say {end}")
    return Batch(header[1], header[2], kinds, payloads)


def level_of(kinds: bytes) -> int:
    """The feature level that a batch of these kinds needs."""
    return max([LEVELS[kind] for kind in set(kinds)], default=0)


def check_known(kinds: bytes) -> None:
    """`UnknownCommand` when a kind is of a newer release: before the batch has any effect."""
    unknown = kinds.translate(None, _KNOWN)
    if unknown:
        raise UnknownCommand(IN_THE_LOG, f"kind {unknown[0]}")
