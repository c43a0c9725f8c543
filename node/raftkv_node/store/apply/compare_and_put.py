"""The fast path for compare-and-put transactions ("swaps"), which put a key only if it is unchanged since a read.

Nearly every Kubernetes write has this form, including node heartbeats. The transaction compares one mod revision, puts
one key, and optionally reads one key if the comparison fails. As with plain puts (`encoding.simple_put`), the request
is matched by its byte layout instead of being parsed, and the response is encoded directly. Any other transaction takes
the general path (`txn`). Both paths produce identical results, records and counters.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, final

from mypy_extensions import i64, mypyc_attr

from raftkv_node.store.encoding import HeaderEncoder, field, inner_header, one_record_response
from raftkv_node.store.errors import LEASE_NOT_FOUND

if TYPE_CHECKING:
    from raftkv_node.store.mvcc.state import Mvcc

_SHORTEST_BYTES: Final = 20
_SWAPPED: Final = [bytes((0x10, 1, 0x1A, 5 + n, 0x12, 3 + n, 0x0A, 1 + n, 0x18)) for n in range(11)]
"""The bytes between the header and the put's revision in a successful response, indexed by the revision's encoded
length."""


@final
@mypyc_attr(acyclic=True)
class Swap:
    """A compare-and-put transaction, described by its decoded numbers and by offsets into its encoded payload."""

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
        """The start offset of the compared key."""
        self.compared_end: i64 = 0
        self.revision: i64 = 0
        """The expected mod revision of the compared key. 0 means that the key must not exist."""
        self.put_at: i64 = 0
        """The start offset of the PutRequest, which holds the key field followed by the value field."""
        self.key_at: i64 = 0
        self.key_end: i64 = 0
        self.value_end: i64 = 0
        self.lease: i64 = 0
        self.read_at: i64 = 0
        """The start offset of the key to read if the comparison fails, or 0 if there is none. The key ends the
        payload."""

    @property
    def compared(self) -> bytes:
        """The key whose mod revision is compared."""
        return self.payload[self.compared_at : self.compared_end]

    @property
    def key(self) -> bytes:
        """The key that is put."""
        return self.payload[self.key_at : self.key_end]

    @property
    def read(self) -> bytes:
        """The key that is read if the comparison fails, or empty if there is none."""
        return self.payload[self.read_at :] if self.read_at else b""


def _length(data: bytes, at: i64) -> tuple[i64, i64]:
    """Decodes a varint length below 2 MiB, and returns it with the offset after it.

    The returned length is 0 if it is too large or not minimally encoded.
    """
    low: i64 = data[at]
    if low < 128:
        return low, at + 1
    middle: i64 = data[at + 1]
    if middle < 128:
        return (low & 127 | middle << 7 if middle else 0), at + 2
    top: i64 = data[at + 2]
    return (low & 127 | (middle & 127) << 7 | top << 14 if 0 < top < 128 else 0), at + 3


def _number(data: bytes, at: i64) -> tuple[i64, i64]:
    """Decodes a varint of up to 63 bits, and returns it with the offset after it.

    The returned number is -1 if it has more bits. Non-minimal encodings are accepted.
    """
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
    """Returns the `Swap` if the encoded TxnRequest is a simple compare-and-put, otherwise None.

    A match implies that the request passes the static checks. The result depends only on the payload, so every member
    decides the same way.
    """
    swap = Swap(payload)
    return swap if read_swap_within(swap, 0, len(payload)) else None


def read_swap_within(swap: Swap, start: i64, end: i64) -> bool:
    """Returns whether `swap.payload[start:end]` is a compare-and-put, and fills in the fields of `swap`."""
    try:
        if end - start < _SHORTEST_BYTES or swap.payload[start] != 0x0A:
            return False
        at = _read_put(swap, _read_compare(swap, start))
        return at > 0 and _read_key(swap, at, end)
    except IndexError:
        return False


def _read_compare(swap: Swap, start: i64) -> i64:
    """Matches the comparison "mod revision of a key equals N". Returns the offset after it, or 0 on a mismatch.

    The target MOD is encoded as 2. The result EQUAL is 0 and therefore omitted.
    """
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
    """Matches the success branch: one put with a key, a value and an optional lease.

    Returns the offset after it, or 0 on a mismatch.
    """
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
    """Returns whether the rest of the request is empty, or is a failure branch with one plain single-key read."""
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
    """Returns whether the compared key has the mod revision that the compare-and-put expects."""
    entry = mvcc.index.entries.get(swap.compared)
    return swap.revision == (0 if entry is None or not entry.version else entry.main)


def apply_swap(swap: Swap, mvcc: Mvcc, header: HeaderEncoder, want: bool) -> bytes:
    """Applies a compare-and-put: writes a new revision if the comparison succeeds, and otherwise does the read.

    Returns the encoded TxnResponse, or b"" if `want` is false. Raises `EtcdError` if the put's lease does not exist.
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
