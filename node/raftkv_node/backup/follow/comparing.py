"""Whether two clusters have the same, at one revision."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, Final

from raftkv_node.pb import kv_pb2, rpc_pb2, rpc_pb2_grpc

from .remote import Remote, RemoteError
from .source import Source

PAGE_KEYS: Final = 1000
READ_SECONDS: Final = 60.0
TIMES_COMPARED: Final = 10_000
"""Leases whose granted time is compared, too; of more only which there are."""


class Different(RemoteError):
    """They have not; the text says where."""


def _read(remote: Remote, **request: Any) -> rpc_pb2.RangeResponse:
    answer: rpc_pb2.RangeResponse = remote.ask(
        rpc_pb2_grpc.KVStub, "Range", rpc_pb2.RangeRequest(range_end=b"\0", **request), READ_SECONDS
    )
    return answer


def keys_at(remote: Remote, revision: int) -> Iterator[kv_pb2.KeyValue]:
    """Every key with its value at a revision."""
    start = b"\0"
    while True:
        page = _read(remote, key=start, revision=revision, limit=PAGE_KEYS)
        yield from page.kvs
        if not page.more:
            return
        start = page.kvs[-1].key + b"\0"


def compare_keys(one: Remote, other: Remote, revision: int, since: int = 0) -> int:
    """Keys with values, revisions, versions and leases, of all that was changed after `since`, and how many keys there
    are; the number of those that were compared."""
    counts = [_read(remote, key=b"\0", revision=revision, count_only=True).count for remote in (one, other)]
    if counts[0] != counts[1]:
        raise Different(f"at revision {revision} there are {counts[0]} keys at the source, and {counts[1]} here")
    start, compared = b"\0", 0
    while True:
        request = {"key": start, "revision": revision, "limit": PAGE_KEYS, "min_mod_revision": since and since + 1}
        pages = [_read(remote, **request) for remote in (one, other)]
        there, here = pages[0].kvs, pages[1].kvs
        if there != here:
            first = min(one.key for side, others in ((there, here), (here, there)) for one in side if one not in others)
            raise Different(f"at revision {revision} the key {first!r} is not the same on both sides")
        compared += len(there)
        if not there or not pages[0].more:
            return compared
        start = there[-1].key + b"\0"


def compare_leases(one: Source, other: Source) -> int:
    """Which leases there are, and how long they were granted; their number."""
    there, here = set(one.leases()), set(other.leases())
    if there != here:
        raise Different(f"there are {len(there)} leases at the source, and {len(here)} here, or others")
    if len(there) <= TIMES_COMPARED:
        granted = [dict(side.granted_seconds(sorted(there))) for side in (one, other)]
        for lease, seconds in granted[0].items():
            if granted[1].get(lease) != seconds:
                raise Different(
                    f"the lease {lease:x} has {seconds} s at the source, and {granted[1].get(lease)} s here"
                )
    return len(there)
