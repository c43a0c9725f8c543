"""Seeded generators of key-value requests with every option, for the simulation and the chaos test.

Every request passes etcd's static checks. A member can still reject it because of its state, with one of
`STATE_ERRORS`. Each value starts with a unique tag, from which the history checker identifies the write.
"""

from __future__ import annotations

import random
from collections.abc import Sequence
from typing import Any

from google.protobuf.message import Message
from raftkv_node.pb.rpc_pb2 import Compare, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest
from raftkv_node.store import errors

STATE_ERRORS = frozenset(
    error.message for error in (errors.KEY_NOT_FOUND, errors.LEASE_NOT_FOUND, errors.COMPACTED, errors.FUTURE_REVISION)
)
"""Errors that a healthy cluster returns for these requests. The rejected request never takes effect."""
MAX_TXN_DEPTH = 3
MAX_BRANCH_OPERATIONS = 4
RECENT_REVISIONS = 30
_FILTERS = ("min_mod_revision", "max_mod_revision", "min_create_revision", "max_create_revision")


class Requests:
    """Generates the requests of one client. No request touches a key outside the span of `keys`."""

    def __init__(self, rng: random.Random, tag: str, keys: Sequence[bytes], large_bytes: int = 4096) -> None:
        self._rng, self._tag, self._keys, self._large_bytes = rng, tag, sorted(keys), large_bytes
        self._values = 0
        self.revision = 1
        """The newest revision that the client has seen. The caller updates it."""
        self.leases: list[int] = []
        """IDs of the leases that puts may use. The caller updates it."""

    def any(self) -> Message:
        """Returns a Range, Put, DeleteRange or Txn request."""
        return self.read() if self._chance(0.4) else self.write()

    def read(self) -> Message:
        """Returns a Range request or a read-only Txn."""
        if self._chance(0.85):
            return self.range()
        success, failure = ([RequestOp(request_range=self.range()) for _ in range(count)] for count in (2, 1))
        return TxnRequest(compare=[self.compare()], success=success, failure=failure)

    def write(self) -> Message:
        """Returns a request that may write."""
        return self._rng.choices((self.put, self.delete, self.compare_and_put, self.txn), (5, 1, 2, 3))[0]()

    def value(self, size_bytes: int | None = None) -> bytes:
        """Returns a unique value, whose padding is compressible half of the time. By default, most values are small."""
        if size_bytes is None:
            size_bytes = self._rng.randint(0, self._large_bytes) if self._chance(0.2) else 0
        self._values += 1
        tag = f"{self._tag}/{self._values};".encode()
        padding = max(0, size_bytes - len(tag))
        return tag + (
            (tag * (padding // len(tag) + 1))[:padding] if self._chance(0.5) else self._rng.randbytes(padding)
        )

    def put(self, key: bytes = b"") -> PutRequest:
        request = PutRequest(key=key or self._rng.choice(self._keys), prev_kv=self._chance(0.3))
        request.ignore_value, request.ignore_lease = self._chance(0.06), self._chance(0.06)
        if not request.ignore_value:
            request.value = self.value()
        if self.leases and not request.ignore_lease and self._chance(0.3):
            request.lease = self._rng.choice(self.leases)
        return request

    def delete(self) -> DeleteRangeRequest:
        return DeleteRangeRequest(**self._interval(0.25), prev_kv=self._chance(0.5))

    def streamable_range(self) -> RangeRequest:
        """Returns a range with only the options that RangeStream and pagination support."""
        return RangeRequest(
            **self._interval(0.7),
            limit=self._rng.randint(1, len(self._keys)) if self._chance(0.3) else 0,
            revision=self._recent_revision() if self._chance(0.15) else 0,
            serializable=self._chance(0.3),
            keys_only=self._chance(0.1),
            count_only=self._chance(0.05),
        )

    def range(self) -> RangeRequest:
        request = self.streamable_range()
        if self._chance(0.25):
            request.sort_order = self._rng.choice(RangeRequest.SortOrder.values())
            request.sort_target = self._rng.choice(RangeRequest.SortTarget.values())
        for name in _FILTERS:
            if self._chance(0.05):
                setattr(request, name, self._recent_revision())
        return request

    def compare(self) -> Compare:
        target, operand = self._rng.choice(
            (
                (Compare.VERSION, {"version": self._rng.randrange(4)}),
                (Compare.CREATE, {"create_revision": self._rng.choice((0, self._recent_revision()))}),
                (Compare.MOD, {"mod_revision": self._recent_revision()}),
                (Compare.VALUE, {"value": f"{self._tag}/{self._values};".encode()}),
                (Compare.LEASE, {"lease": self._rng.choice([0, *self.leases])}),
            )
        )
        result = self._rng.choice(Compare.CompareResult.values())
        return Compare(target=target, result=result, **operand, **self._interval(0.2))

    def compare_and_put(self) -> TxnRequest:
        """Returns a create or an update in the form that Kubernetes sends, for which members have a fast path."""
        key = self._rng.choice(self._keys)
        expected = self._rng.choice((0, self._recent_revision()))
        return TxnRequest(
            compare=[Compare(target=Compare.MOD, result=Compare.EQUAL, key=key, mod_revision=expected)],
            success=[RequestOp(request_put=PutRequest(key=key, value=self.value()))],
            failure=[RequestOp(request_range=RangeRequest(key=key))],
        )

    def txn(self) -> TxnRequest:
        """Returns a transaction that may be nested, and that writes its keys in random order."""
        return self._txn(self._keys, MAX_TXN_DEPTH)

    def _txn(self, writable: list[bytes], depth: int) -> TxnRequest:
        compares = [self.compare() for _ in range(self._rng.randrange(3))]
        return TxnRequest(
            compare=compares, success=self._branch(writable, depth), failure=self._branch(writable, depth)
        )

    def _branch(self, writable: list[bytes], depth: int) -> list[RequestOp]:
        """Gives each operation its own slice of the keys, because a transaction may write a key only once."""
        count = self._rng.randint(0, min(MAX_BRANCH_OPERATIONS, len(writable)))
        slices = [writable[len(writable) * n // count : len(writable) * (n + 1) // count] for n in range(count)]
        self._rng.shuffle(slices)
        return [self._operation(keys, depth) for keys in slices]

    def _operation(self, writable: list[bytes], depth: int) -> RequestOp:
        draw = self._rng.random()
        if draw < 0.2:
            return RequestOp(request_range=self.range())
        if draw < 0.32:
            delete = DeleteRangeRequest(**self._interval(0.4, writable), prev_kv=self._chance(0.5))
            return RequestOp(request_delete_range=delete)
        if draw < 0.5 and depth > 1:
            return RequestOp(request_txn=self._txn(writable, depth - 1))
        return RequestOp(request_put=self.put(self._rng.choice(writable)))

    def _interval(self, range_share: float, keys: Sequence[bytes] = ()) -> dict[str, Any]:
        keys = keys or self._keys
        if not self._chance(range_share):
            return {"key": self._rng.choice(keys)}
        first, last = (keys[0], keys[-1]) if self._chance(0.3) else sorted(self._rng.choices(keys, k=2))
        return {"key": first, "range_end": last + b"\0"}

    def _recent_revision(self) -> int:
        return max(1, self.revision - self._rng.randrange(RECENT_REVISIONS))

    def _chance(self, share: float) -> bool:
        return self._rng.random() < share


def next_page(request: Message, response: Any) -> RangeRequest | None:
    """Returns the request for the next page at the same revision, or None if the response has no next page."""
    if not isinstance(request, RangeRequest) or not response.more or request.sort_order or request.sort_target:
        return None
    page = RangeRequest()
    page.CopyFrom(request)
    page.key, page.revision = response.kvs[-1].key + b"\0", request.revision or response.header.revision
    return page
