"""Swaps: a put to be done only if its key has not changed since somebody read it.

Nearly every write of Kubernetes is one, and a node's heartbeat is nothing else: a transaction that compares one
modification revision, puts one key and, if somebody was faster, reads one.  As with plain puts (`encoding.simple_put`)
such a request is looked at, not parsed, and its answer is written down by hand.  Whatever is not exactly of this shape
goes the general way (`txn`), to the same end: results, records and counts do not tell which way it went.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, final

from mypy_extensions import i64, mypyc_attr

from .encoding import HeaderEncoder, field, inner_header, one_record_response
from .errors import LEASE_NOT_FOUND

if TYPE_CHECKING:
    from .mvcc import Mvcc

_SHORTEST_BYTES: Final = 20
_SWAPPED: Final = [bytes((0x10, 1, 0x1A, 5 + n, 0x12, 3 + n, 0x0A, 1 + n, 0x18)) for n in range(11)]
"""What stands between the header of an answer and the revision of the put, by the bytes that the revision takes."""


@final
@mypyc_attr(acyclic=True)
class Swap:
    """A transaction of this shape: what it says, or from where to where in its bytes."""

    __slots__ = (
        "compared_at",
        "compared_end",
        "key_at",
        "key_end",
        "lease",
        "payload",
        "put_at",
        "read_at",
        "revision",
        "value_end",
    )

    def __init__(self, payload: bytes) -> None:
        self.payload: Final = payload
        self.compared_at: i64 = 0
        """The key that is to be as it was."""
        self.compared_end: i64 = 0
        self.revision: i64 = 0
        """When it was changed last; 0: it is not there."""
        self.put_at: i64 = 0
        """The put: its key as a field, then its value."""
        self.key_at: i64 = 0
        self.key_end: i64 = 0
        self.value_end: i64 = 0
        self.lease: i64 = 0
        self.read_at: i64 = 0
        """The key that is read if the other one has changed, up to the end; 0: none."""

    @property
    def compared(self) -> bytes:
        """The key that is to be as it was."""
        return self.payload[self.compared_at : self.compared_end]

    @property
    def key(self) -> bytes:
        """The key that is put."""
        return self.payload[self.key_at : self.key_end]

    @property
    def read(self) -> bytes:
        """The key that is read otherwise; empty: none."""
        return self.payload[self.read_at :] if self.read_at else b""


def _length(data: bytes, at: i64) -> tuple[i64, i64]:
    """A length below 2 MiB and the position behind it; 0 when it is longer, or not written as briefly as can be."""
    low: i64 = data[at]
    if low < 128:
        return low, at + 1
    middle: i64 = data[at + 1]
    if middle < 128:
        return (low & 127 | middle << 7 if middle else 0), at + 2
    top: i64 = data[at + 2]
    return (low & 127 | (middle & 127) << 7 | top << 14 if 0 < top < 128 else 0), at + 3


def _number(data: bytes, at: i64) -> tuple[i64, i64]:
    """A number of 63 bits and the position behind it; -1 when it has more.  It may be written at length."""
    byte: i64 = data[at]
    number: i64 = byte & 127
    shift: i64 = 7
    while byte >= 128:
        at += 1
        byte = data[at]
        if shift == 63:
            return (-1 if byte else number), at + 1
        number |= (byte & 127) << shift
        shift += 7
    return number, at + 1


def read_swap(payload: bytes) -> Swap | None:
    """The swap that a TxnRequest is, if it is one.  It has passed its static checks then.

    A pure function of the payload: every member decides alike.
    """
    swap = Swap(payload)
    return swap if read_swap_within(swap, 0, len(payload)) else None


def read_swap_within(swap: Swap, start: i64, end: i64) -> bool:
    """Whether that stretch of its payload is one."""
    try:
        if end - start < _SHORTEST_BYTES or swap.payload[start] != 0x0A:
            return False
        at = _read_put(swap, _read_compare(swap, start))
        return at > 0 and _read_key(swap, at, end)
    except IndexError:
        return False


def _read_compare(swap: Swap, start: i64) -> i64:
    """If: the modification revision (2) of a key is equal (0, left out) to a number.  The position behind it, or 0."""
    payload = swap.payload
    length, at = _length(payload, start + 1)
    end = at + length
    if payload[at] != 0x10 or payload[at + 1] != 2 or payload[at + 2] != 0x1A:
        return 0
    length, at = _length(payload, at + 3)
    swap.compared_at = at
    at += length
    swap.compared_end = at
    if not length or payload[at] != 0x30:
        return 0
    swap.revision, at = _number(payload, at + 1)
    return at if swap.revision >= 0 and at == end else 0


def _read_put(swap: Swap, at: i64) -> i64:
    """Then: a put of a key and a value, and perhaps a lease.  The position behind it, or 0."""
    payload = swap.payload
    if not at or payload[at] != 0x12:
        return 0
    length, at = _length(payload, at + 1)
    end = at + length
    if payload[at] != 0x12:
        return 0
    length, at = _length(payload, at + 1)
    if at + length != end or payload[at] != 0x0A:
        return 0
    swap.put_at = at
    length, at = _length(payload, at + 1)
    swap.key_at = at
    at += length
    swap.key_end = at
    if not length or payload[at] != 0x12:
        return 0
    length, at = _length(payload, at + 1)
    at += length
    swap.value_end = at
    if not length or at >= end:
        return at if length and at == end else 0
    if payload[at] != 0x18:
        return 0
    swap.lease, at = _number(payload, at + 1)
    return at if swap.lease >= 0 and at == end else 0


def _read_key(swap: Swap, at: i64, size: i64) -> bool:
    """Else: nothing, or the newest record of a key.  Whether that is all there is."""
    payload = swap.payload
    if at == size:
        return True
    if payload[at] != 0x1A:
        return False
    length, at = _length(payload, at + 1)
    if at + length != size or payload[at] != 0x0A:
        return False
    length, at = _length(payload, at + 1)
    if at + length != size or payload[at] != 0x0A:
        return False
    length, at = _length(payload, at + 1)
    swap.read_at = at
    return length > 0 and at + length == size


def is_unchanged(swap: Swap, mvcc: Mvcc) -> bool:
    """Whether the key is as the swap wants it."""
    entry = mvcc.index.entries.get(swap.compared)
    return swap.revision == (0 if entry is None or not entry.version else entry.main)


def apply_swap(swap: Swap, mvcc: Mvcc, header: HeaderEncoder, want: bool) -> bytes:
    """Does it in a revision of its own, or reads; the encoded TxnResponse, if it is wanted.  Raises what etcd answers
    when the lease is not there.
    """
    if is_unchanged(swap, mvcc):
        if swap.lease and swap.lease not in mvcc.leases.ttls:
            raise LEASE_NOT_FOUND.fresh()
        payload, end = swap.payload, swap.key_end
        encoded = mvcc.put_alone(swap.key, payload[swap.put_at : end], payload[end + 1 : swap.value_end], swap.lease)
        if not want:
            return b""
        size = len(encoded)
        return b"".join((header.field_heads[size], encoded, header.field_suffix, _SWAPPED[size], encoded))
    if not want:
        return b""
    answer = header.field(mvcc.revision)
    if not swap.read_at:
        return answer
    found = inner_header(mvcc.revision)
    record = mvcc.newest(swap.read)
    if record is not None:
        found = one_record_response(found, record)
    return answer + field(b"\x1a", field(b"\x0a", found))
