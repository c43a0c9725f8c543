"""Compares the keys and leases of two clusters."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, Final

from raftkv_node.pb import kv_pb2, rpc_pb2, rpc_pb2_grpc
from raftkv_node.remote.client import Remote, RemoteError

PAGE_KEYS: Final = 1000
READ_SECONDS: Final = 60.0


class ClustersDiffer(RemoteError):
    """The two clusters differ. The message names the difference."""


def _read(remote: Remote, **request: Any) -> rpc_pb2.RangeResponse:
    response: rpc_pb2.RangeResponse = remote.call(
        rpc_pb2_grpc.KVStub, "Range", rpc_pb2.RangeRequest(range_end=b"\0", **request), READ_SECONDS
    )
    return response


def keys_at(remote: Remote, revision: int) -> Iterator[kv_pb2.KeyValue]:
    """Yields every key-value pair at `revision`, in key order."""
    start = b"\0"
    while True:
        page = _read(remote, key=start, revision=revision, limit=PAGE_KEYS)
        yield from page.kvs
        if not page.more:
            return
        start = page.kvs[-1].key + b"\0"


def compare_keys(source: Remote, replica: Remote, revision: int, since: int = 0) -> int:
    """Compares two clusters at `revision`, and returns the number of keys that were compared in full.

    The total key counts must match. Each key modified after `since` must also have the same value, revisions, version
    and lease. Raises `ClustersDiffer` otherwise.
    """
    counts = [_read(remote, key=b"\0", revision=revision, count_only=True).count for remote in (source, replica)]
    if counts[0] != counts[1]:
        raise ClustersDiffer(
            f"at revision {revision} there are {counts[0]} keys in the source and {counts[1]} in the replica cluster"
        )
    start, compared = b"\0", 0
    while True:
        request = {"key": start, "revision": revision, "limit": PAGE_KEYS, "min_mod_revision": since and since + 1}
        pages = [_read(remote, **request) for remote in (source, replica)]
        in_source, in_replica = pages[0].kvs, pages[1].kvs
        if in_source != in_replica:
            first = min(
                kv.key
                for side, others in ((in_source, in_replica), (in_replica, in_source))
                for kv in side
                if kv not in others
            )
            raise ClustersDiffer(
                f"at revision {revision} the key {first!r} differs between the source and the replica cluster"
            )
        compared += len(in_source)
        if not in_source or not pages[0].more:
            return compared
        start = in_source[-1].key + b"\0"
