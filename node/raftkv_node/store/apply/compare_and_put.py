"""The fast path for compare-and-put transactions, which put a key only if it is unchanged since a read.

Nearly every Kubernetes write has this form, including node heartbeats. The transaction compares one mod revision, puts
one key, and optionally reads one key if the comparison fails. As with plain puts (`encoding.simple_put`), the request
is matched by its byte layout instead of being parsed, and the response is encoded directly. Any other transaction takes
the general path (`txn`). Both paths produce identical results, records and counters.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, final

from mypy_extensions import i64, mypyc_attr

from raftkv_node.store.auth.checks import Caller, current_permissions
from raftkv_node.store.encoding import HeaderEncoder, field, inner_header, one_record_response
from raftkv_node.store.errors import LEASE_NOT_FOUND

if TYPE_CHECKING:
    from raftkv_node.store.mvcc.state import Mvcc

_SHORTEST_BYTES: Final = 20
_SUCCESS_INFIX: Final = [bytes((0x10, 1, 0x1A, 5 + n, 0x12, 3 + n, 0x0A, 1 + n, 0x18)) for n in range(11)]
"""The bytes between the header and the put's revision in a successful response, indexed by the revision's encoded
length."""


@final
@mypyc_attr(acyclic=True)
class CompareAndPut:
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


def _length(data: bytes, offset: i64) -> tuple[i64, i64]:
    """Decodes a varint length below 2 MiB, and returns it with the offset after it.

    The returned length is 0 if it is too large or not minimally encoded.
    """
    low: i64 = data[offset]
    if low < 128:
        return low, offset + 1
    middle: i64 = data[offset + 1]
    if middle < 128:
        return (low & 127 | middle << 7 if middle else 0), offset + 2
    top: i64 = data[offset + 2]
    return (low & 127 | (middle & 127) << 7 | top << 14 if 0 < top < 128 else 0), offset + 3


def _number(data: bytes, offset: i64) -> tuple[i64, i64]:
    """Decodes a varint of up to 63 bits, and returns it with the offset after it.

    The returned number is -1 if it has more bits. Non-minimal encodings are accepted.
    """
    byte: i64 = data[offset]
    number: i64 = byte & 127
    shift: i64 = 7
    while byte >= 128:
        offset += 1
        byte = data[offset]
        if shift == 63:
            return (-1 if byte else number), offset + 1
        number |= (byte & 127) << shift
        shift += 7
    return number, offset + 1


def match_compare_and_put(payload: bytes) -> CompareAndPut | None:
    """Returns the `CompareAndPut` if the encoded TxnRequest is a simple compare-and-put, otherwise None.

    A match implies that the request passes the static checks. The result depends only on the payload, so every member
    decides the same way.
    """
    cas = CompareAndPut(payload)
    return cas if match_compare_and_put_at(cas, 0, len(payload)) else None


def match_compare_and_put_at(cas: CompareAndPut, start: i64, end: i64) -> bool:
    """Returns whether `cas.payload[start:end]` is a compare-and-put, and fills in the fields of `cas`."""
    try:
        if end - start < _SHORTEST_BYTES or cas.payload[start] != 0x0A:
            return False
        offset = _read_put(cas, _read_compare(cas, start))
        return offset > 0 and _read_key(cas, offset, end)
    except IndexError:
        return False


def _read_compare(cas: CompareAndPut, start: i64) -> i64:
    """Matches the comparison "mod revision of a key equals N". Returns the offset after it, or 0 on a mismatch.

    The target MOD is encoded as 2. The result EQUAL is 0 and therefore omitted.
    """
    payload = cas.payload
    length, offset = _length(payload, start + 1)
    end = offset + length
    if payload[offset] != 0x10 or payload[offset + 1] != 2 or payload[offset + 2] != 0x1A:
        return 0
    length, offset = _length(payload, offset + 3)
    cas.compared_at = offset
    offset += length
    cas.compared_end = offset
    if not length or payload[offset] != 0x30:
        return 0
    cas.revision, offset = _number(payload, offset + 1)
    return offset if cas.revision >= 0 and offset == end else 0


def _read_put(cas: CompareAndPut, offset: i64) -> i64:
    """Matches the success branch: one put with a key, a value and an optional lease.

    Returns the offset after it, or 0 on a mismatch.
    """
    payload = cas.payload
    if not offset or payload[offset] != 0x12:
        return 0
    length, offset = _length(payload, offset + 1)
    end = offset + length
    if payload[offset] != 0x12:
        return 0
    length, offset = _length(payload, offset + 1)
    if offset + length != end or payload[offset] != 0x0A:
        return 0
    cas.put_at = offset
    length, offset = _length(payload, offset + 1)
    cas.key_at = offset
    offset += length
    cas.key_end = offset
    if not length or payload[offset] != 0x12:
        return 0
    length, offset = _length(payload, offset + 1)
    offset += length
    cas.value_end = offset
    if not length or offset >= end:
        return offset if length and offset == end else 0
    if payload[offset] != 0x18:
        return 0
    cas.lease, offset = _number(payload, offset + 1)
    return offset if cas.lease >= 0 and offset == end else 0


def _read_key(cas: CompareAndPut, offset: i64, size: i64) -> bool:
    """Returns whether the rest of the request is empty, or is a failure branch with one plain single-key read."""
    payload = cas.payload
    if offset == size:
        return True
    if payload[offset] != 0x1A:
        return False
    length, offset = _length(payload, offset + 1)
    if offset + length != size or payload[offset] != 0x0A:
        return False
    length, offset = _length(payload, offset + 1)
    if offset + length != size or payload[offset] != 0x0A:
        return False
    length, offset = _length(payload, offset + 1)
    cas.read_at = offset
    return length > 0 and offset + length == size


def is_permitted(cas: CompareAndPut, caller: Caller | None, mvcc: Mvcc) -> bool:
    """Returns whether `caller` has every permission that `auth.checks.authorize_txn` requires for the transaction."""
    permissions = current_permissions(mvcc.accounts, caller)
    if permissions is None:
        return False
    if permissions.is_root:
        return True
    compared, read = cas.compared, cas.read
    return (
        compared in permissions.reads
        and cas.key in permissions.writes
        and (read == compared or not read or read in permissions.reads)
        and (not cas.lease or mvcc.leases.keys_within(cas.lease, permissions.writes))
    )


def is_unchanged(cas: CompareAndPut, mvcc: Mvcc) -> bool:
    """Returns whether the compared key has the mod revision that the compare-and-put expects."""
    entry = mvcc.index.entries.get(cas.compared)
    return cas.revision == (0 if entry is None or not entry.version else entry.main)


def apply_compare_and_put(cas: CompareAndPut, mvcc: Mvcc, header: HeaderEncoder, want_results: bool) -> bytes:
    """Applies a compare-and-put: writes a new revision if the comparison succeeds, and otherwise does the read.

    Returns the encoded TxnResponse, or b"" if `want_results` is false. Raises `EtcdError` if the put's lease does not
    exist.
    """
    if is_unchanged(cas, mvcc):
        if cas.lease and cas.lease not in mvcc.leases.ttls:
            raise LEASE_NOT_FOUND.fresh()
        payload, end = cas.payload, cas.key_end
        encoded = mvcc.put_as_revision(cas.key, payload[cas.put_at : end], payload[end + 1 : cas.value_end], cas.lease)
        if not want_results:
            return b""
        size = len(encoded)
        return b"".join((header.field_heads[size], encoded, header.field_suffix, _SUCCESS_INFIX[size], encoded))
    if not want_results:
        return b""
    response = header.field(mvcc.revision)
    if not cas.read_at:
        return response
    found = inner_header(mvcc.revision)
    record = mvcc.newest(cas.read)
    if record is not None:
        found = one_record_response(found, record)
    return response + field(b"\x1a", field(b"\x0a", found))
