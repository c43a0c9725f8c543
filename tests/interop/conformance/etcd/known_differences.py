"""Known differences from etcd 3.5, with their reasons. `docs/reference/compatibility.md` documents them for users."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from itertools import zip_longest
from typing import Any

from raftkv_node.pb import rpc_pb2

from tests.interop.conformance.etcd.operations import Compressed, Operation, TransientLearner, WithOwnMemberId
from tests.interop.conformance.etcd.responses import Difference, differences
from tests.interop.conformance.etcd.servers import Answer

Range = rpc_pb2.RangeRequest
NO_SPACE = "etcdserver: mvcc: database space exceeded"


@dataclass(frozen=True)
class Mismatch:
    """An operation to which the two servers responded differently."""

    operation: Operation
    etcd: Answer
    ours: Answer
    differences: Sequence[Difference]

    @property
    def fields(self) -> set[str]:
        """The fields that differ, without list indexes."""
        return {re.sub(r"\[\d+\]", "", one.field) for one in self.differences}


@dataclass(frozen=True)
class Known:
    """An accepted difference."""

    name: str
    reason: str
    covers: Callable[[Mismatch], bool]
    """Whether this entry explains every difference between the two responses."""
    diverges: bool = False
    """Whether the servers' states differ afterwards."""


def _is(request: type[Operation], *fields: str) -> Callable[[Mismatch], bool]:
    """Returns a predicate that matches requests of this type whose responses differ only in `fields`."""
    return lambda met: isinstance(met.operation, request) and met.fields <= set(fields)


# Range results, including those in transactions, are compared again without the parts that are known to differ.


def _ranges(request: Any, answer: Any) -> Iterator[tuple[Any, Any]]:
    """Yields each executed range request with its response."""
    if isinstance(request, Range):
        yield request, answer
    elif isinstance(request, rpc_pb2.TxnRequest):
        for op, response in zip(
            request.success if answer.succeeded else request.failure, answer.responses, strict=True
        ):
            kind = op.WhichOneof("request")
            yield from _ranges(getattr(op, kind), getattr(response, kind.replace("request", "response")))


def _same_without(met: Mismatch, blur: Callable[[Any, Any, Any], None]) -> bool:
    """Whether the responses are equal after `blur` has edited both results of each range request."""
    request = met.operation.request if isinstance(met.operation, Compressed) else met.operation
    if not isinstance(request, (Range, rpc_pb2.TxnRequest)) or met.etcd.code != "OK" or met.ours.code != "OK":
        return False
    etcd, ours = (
        type(side.messages[0]).FromString(side.messages[0].SerializeToString()) for side in (met.etcd, met.ours)
    )
    for (asked, theirs), (_, own) in zip(_ranges(request, etcd), _ranges(request, ours), strict=True):
        blur(asked, theirs, own)
    return bool(etcd == ours)


_SORTED_BY = {
    Range.VERSION: "version",
    Range.CREATE: "create_revision",
    Range.MOD: "mod_revision",
    Range.VALUE: "value",
}


def _ignore_order_of_ties(asked: Any, etcd: Any, ours: Any) -> None:
    """Ignores the order of keys that are equal in the sort target."""
    name = _SORTED_BY.get(asked.sort_target)
    if name and [getattr(kv, name) for kv in etcd.kvs] == [getattr(kv, name) for kv in ours.kvs]:
        del etcd.kvs[:], ours.kvs[:]


def _ignore_limit_before_sort(asked: Any, etcd: Any, ours: Any) -> None:
    if asked.limit > 0 and asked.sort_target != Range.KEY and asked.sort_order == Range.NONE:
        del etcd.kvs[:], ours.kvs[:]
    else:
        _ignore_order_of_ties(asked, etcd, ours)


def _hash_of_a_compaction(met: Mismatch) -> bool:
    if not isinstance(met.operation, rpc_pb2.HashKVRequest) or not met.etcd.messages:
        return False
    if met.ours.messages:
        return bool(met.operation.revision == met.ours.messages[0].compact_revision)
    return met.operation.revision > 0 and met.ours.text.endswith("required revision has been compacted")


def _open_deletion(request: Any) -> bool:
    """Whether a transaction deletes up to the end of the key space."""
    return isinstance(request, rpc_pb2.TxnRequest) and any(
        op.request_delete_range.range_end == b"\0" or (op.HasField("request_txn") and _open_deletion(op.request_txn))
        for branch in (request.success, request.failure)
        for op in branch
    )


def _has_empty_range(request: Any) -> bool:
    """Whether a range, deletion or comparison has an end that is not greater than its start."""
    if isinstance(request, rpc_pb2.TxnRequest):
        return any(map(_has_empty_range, request.compare)) or any(
            _has_empty_range(getattr(op, op.WhichOneof("request") or "request_range"))
            for branch in (request.success, request.failure)
            for op in branch
        )
    end = getattr(request, "range_end", b"")
    return end not in (b"", b"\0") and end <= request.key


def _is_unknown_user(answer: Answer) -> bool:
    return answer.text in ("etcdserver: invalid auth token", "etcdserver: user name is empty")


KNOWN: Sequence[Known] = (
    Known(
        "first of two refusals",
        "who asks and what is asked are both wrong; which of them is looked at first is not the same for every call",
        lambda met: (
            not (met.etcd.messages or met.ours.messages) and (_is_unknown_user(met.etcd) or _is_unknown_user(met.ours))
        ),
    ),
    Known(
        "empty transaction of nobody",
        "refused like every request without a user; etcd finds nothing in it that needs one",
        lambda met: _is_unknown_user(met.ours) and met.operation == rpc_pb2.TxnRequest(),
    ),
    Known(
        "permission for an empty range",
        "none is needed: there is nothing to read or delete; etcd asks for one that nobody can have",
        lambda met: met.etcd.code == "PERMISSION_DENIED" and _has_empty_range(met.operation),
        diverges=True,
    ),
    Known(
        "put into what the same transaction deletes",
        "always refused; etcd does not see it where the deletion goes up to the end of all keys",
        lambda met: _open_deletion(met.operation) and met.ours.text.endswith("duplicate key given in txn request"),
        diverges=True,
    ),
    Known(
        "put in an inner transaction while there is no space",
        "refused like any other put; etcd does not look into inner transactions",
        lambda met: isinstance(met.operation, rpc_pb2.TxnRequest) and met.ours.text == NO_SPACE,
        diverges=True,
    ),
    Known(
        "order of equal keys",
        "what is sorted by something else than the key is in the order of the keys where it is equal; in etcd in any",
        lambda met: _same_without(met, _ignore_order_of_ties),
    ),
    Known(
        "limit, sort target and no order",
        "the first of the sorted keys; etcd takes the first by key, and sorts these",
        lambda met: _same_without(met, _ignore_limit_before_sort),
    ),
    Known(
        "HashKV says of which revision",
        "as etcd 3.6 does",
        _is(rpc_pb2.HashKVRequest, "answer.hash_revision"),
    ),
    Known(
        "HashKV of what was compacted",
        "of the revision that was asked for, or refused; etcd answers with what it noted at a compaction",
        _hash_of_a_compaction,
    ),
    Known(
        "a revision in every header",
        "etcd leaves it out in answers about members",
        lambda met: all(one.field.endswith(".header.revision") and one.etcd == 0 for one in met.differences),
    ),
    Known(
        "what the role root may do",
        "everything, as etcd 3.6 says, too; 3.5 says what was granted to it",
        lambda met: met.operation == rpc_pb2.AuthRoleGetRequest(role="root") and met.fields == {"answer.perm"},
    ),
    Known(
        "Status for every user",
        "who has logged in may ask, as with etcd 3.6; with 3.5 only root",
        lambda met: (
            isinstance(met.operation, rpc_pb2.StatusRequest)
            and (met.etcd.code, met.ours.code) == ("PERMISSION_DENIED", "OK")
        ),
    ),
    Known(
        "refused HashKV",
        "refused with the code and text of other calls; etcd has UNKNOWN and a text of its own",
        lambda met: (
            isinstance(met.operation, rpc_pb2.HashKVRequest)
            and met.etcd.text.removeprefix("auth: ") == met.ours.text.removeprefix("etcdserver: ") != ""
        ),
    ),
    Known(
        "one peer URL",
        "a member has one address for the others",
        lambda met: (
            isinstance(met.operation, TransientLearner)
            and len(met.operation.urls) > 1
            and met.fields <= {"answer.header.revision", "answer.members.peerURLs"}
        ),
    ),
    Known(
        "code of the last member's removal",
        "FAILED_PRECONDITION, as for any change that leaves too few members; etcd has UNKNOWN, with the same text",
        lambda met: met.operation == WithOwnMemberId(rpc_pb2.MemberRemoveRequest, "ID") and met.fields == {"code"},
    ),
)


def explanation(met: Mismatch) -> Known | None:
    """Returns the known difference that explains a mismatch, if any."""
    return next((known for known in KNOWN if known.covers(met)), None)


def parts(met: Mismatch) -> Iterator[Mismatch]:
    """Splits a compound operation into its mismatching requests. Yields any other operation whole."""
    requests = getattr(met.operation, "requests", None)
    if requests is None or len(met.etcd.messages) != len(met.ours.messages):
        yield met
        return
    for request, *answers in zip_longest((None, *requests), met.etcd.messages, met.ours.messages):
        etcd, ours = (Answer([], *one) if isinstance(one, tuple) else Answer([one]) for one in answers)
        if found := differences(etcd, ours):
            yield Mismatch(met.operation if request is None else request, etcd, ours, found)
