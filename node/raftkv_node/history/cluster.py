"""Reads selected keys, and their history, from a running cluster. Permission to read their ranges suffices."""

from __future__ import annotations

import re
import threading
from collections.abc import Iterator
from contextlib import suppress
from typing import Any, Final

import grpc

from raftkv_node.history.selection import Selection
from raftkv_node.pb import rpc_pb2, rpc_pb2_grpc
from raftkv_node.pb.kv_pb2 import KeyValue
from raftkv_node.remote.client import Remote, RemoteError, stream_error, stub
from raftkv_node.remote.pages import read_pages
from raftkv_node.remote.streams import responses
from raftkv_node.store.errors import COMPACTED

RETRY_SECONDS: Final = 30.0
_WATCH_STALL_SECONDS: Final = 600.0
"""A member sends nothing while it searches the history for the watched keys."""
_PROGRESS_REQUEST_SECONDS: Final = 0.1


class Cluster:
    """The selected keys of one cluster."""

    def __init__(self, remote: Remote, keys: Selection) -> None:
        self.remote, self.keys = remote, keys
        self.cluster_id = 0
        self.revision()

    def __str__(self) -> str:
        return f"cluster {self.cluster_id:x} ({self.remote.endpoint})"

    def call(self, rpc: str, request: Any) -> Any:
        """Calls the KV service with failover. Raises `RemoteError`, or `ValueError` if another cluster responds."""
        return self._checked(self.remote.call(rpc_pb2_grpc.KVStub, rpc, request, RETRY_SECONDS))

    def _checked(self, response: Any) -> Any:
        if self.cluster_id not in (0, response.header.cluster_id):
            raise ValueError(
                f"an endpoint of cluster {response.header.cluster_id:x} is not a member of cluster "
                f"{self.cluster_id:x}; remove it"
            )
        self.cluster_id = response.header.cluster_id
        return response

    def revision(self) -> int:
        """Returns the current revision."""
        return int(
            self.call("Range", rpc_pb2.RangeRequest(key=self.keys.ranges[0].key, count_only=True)).header.revision
        )

    def member_ids(self) -> set[int]:
        """Returns the IDs of the current members."""
        listed = self.remote.call(rpc_pb2_grpc.ClusterStub, "MemberList", rpc_pb2.MemberListRequest())
        return {member.ID for member in listed.members}

    def read(self, revision: int) -> Iterator[KeyValue]:
        """Yields the keys at a revision in order."""
        try:
            for keys in self.keys.ranges:
                request = rpc_pb2.RangeRequest(**keys._asdict(), revision=revision)
                for page in read_pages(self.remote, request, RETRY_SECONDS):
                    yield from (found for found in self._checked(page).kvs if self.keys.include(found.key))
        except RemoteError as error:
            if COMPACTED.message not in str(error):
                raise
            raise RemoteError(
                f"{self} has compacted revision {revision}; read it from an archive or a snapshot with --from"
            ) from error

    def watch(self, start_revision: int) -> Iterator[rpc_pb2.WatchResponse]:
        """Yields the responses of a watch. Once it has caught up, these include progress notifications."""
        closed, (keys,) = threading.Event(), self.keys.ranges

        def requests() -> Iterator[rpc_pb2.WatchRequest]:
            create = rpc_pb2.WatchCreateRequest(**keys._asdict(), start_revision=start_revision, fragment=True)
            yield rpc_pb2.WatchRequest(create_request=create)
            while not closed.wait(_PROGRESS_REQUEST_SECONDS):
                yield rpc_pb2.WatchRequest(progress_request=rpc_pb2.WatchProgressRequest())

        try:
            call = stub("Watch", self.remote.channel()).Watch(requests(), metadata=self.remote.metadata())
            yield from responses(call, _WATCH_STALL_SECONDS)
        except grpc.RpcError as error:
            raise stream_error(error, self.remote.access) from error
        finally:
            closed.set()

    def reports_progress_early(self) -> bool:
        """Returns whether the member is an old etcd, whose progress notifications can overtake events."""
        with suppress(RemoteError):  # The call may require the role root.
            status = self.remote.call(rpc_pb2_grpc.MaintenanceStub, "Status", rpc_pb2.StatusRequest())
            version = tuple(map(int, re.findall(r"\d+", status.version)[:3]))
            return version < (3, 4, 31) or (3, 5) <= version < (3, 5, 13)
        return False
