"""Compares the keys of two clusters."""

from __future__ import annotations

from collections.abc import Generator, Iterator
from contextlib import closing
from itertools import zip_longest
from typing import Final

from raftkv_node.follow.source import Source
from raftkv_node.pb import kv_pb2, rpc_pb2
from raftkv_node.remote.client import Remote, RemoteError
from raftkv_node.remote.pages import read_pages

READ_SECONDS: Final = 60.0


class ClustersDiffer(RemoteError):
    """The two clusters differ. The message names the difference."""


def keys_at(remote: Remote, revision: int) -> Iterator[kv_pb2.KeyValue]:
    """Yields every key-value pair at `revision`, in key order."""
    for page in read_pages(remote, rpc_pb2.RangeRequest(key=b"\0", range_end=b"\0", revision=revision), READ_SECONDS):
        yield from page.kvs


def compare_keys(source: Remote, replica: Remote, revision: int) -> int:
    """Compares all keys of two clusters at `revision`, and returns their number.

    Raises `ClustersDiffer` unless each key has the same value, revisions, version and lease in both.
    """
    return sum(1 for _ in _matching(keys_at(source, revision), keys_at(replica, revision), revision))


def compare_changes(source: Source, replica: Source, since: int, revision: int, stall_seconds: float) -> int:
    """Compares the changes after `since` up to `revision`, and returns the number of changed keys.

    Clusters that match at `since` and have the same changes also match at `revision`. The changes are read by watches,
    because a range with `min_mod_revision` reads every value. Raises `ClustersDiffer` if they differ.
    """
    if since == revision:
        return 0
    with (
        closing(_changes(source, since, revision, stall_seconds)) as in_source,
        closing(_changes(replica, since, revision, stall_seconds)) as in_replica,
    ):
        return len(set(_matching(in_source, in_replica, revision)))


def _changes(cluster: Source, since: int, last: int, stall_seconds: float) -> Generator[kv_pb2.KeyValue, None, None]:
    """Yields the key-value pair of each event after `since` up to `last`. A deletion has the version 0."""
    cluster.remote.read_header()  # Unlike a watch, a unary call fails over and renews an expired token.
    reason = "the watch has ended"
    watch = cluster.replay(stall_seconds, key=b"\0", range_end=b"\0", start_revision=since + 1, fragment=True)
    with closing(watch):
        for response in watch:
            if response.canceled:
                reason = "they were compacted" if response.compact_revision else response.cancel_reason
                break
            yield from (event.kv for event in response.events if event.kv.mod_revision <= last)
            if response.events and response.events[-1].kv.mod_revision >= last and not response.fragment:
                return
    raise RemoteError(
        f"{cluster.remote.access.name}: cannot compare the changes after revision {since}: {reason}. "
        "Run the command again"
    )


def _matching(source: Iterator[kv_pb2.KeyValue], replica: Iterator[kv_pb2.KeyValue], revision: int) -> Iterator[bytes]:
    """Yields the keys of two equal sequences. Raises `ClustersDiffer` at the first difference."""
    for pair in zip_longest(source, replica):
        if pair[0] != pair[1]:
            key = min(kv.key for kv in pair if kv is not None)
            raise ClustersDiffer(
                f"at revision {revision} the key {key!r} differs between the source and the replica cluster"
            )
        yield pair[0].key
