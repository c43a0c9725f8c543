"""The calls that `raftkv follow` makes to the source cluster."""

from __future__ import annotations

import queue
import threading
import time
from collections.abc import Generator, Iterable, Iterator
from contextlib import closing
from functools import partial
from pathlib import Path
from typing import Any, Final

import grpc

from raftkv_node.api.errors import DATA_DISPUTED
from raftkv_node.backup.etcd_file import SnapshotFile
from raftkv_node.follow.spool import Spool
from raftkv_node.follow.users import AuthStatus, auth_status
from raftkv_node.pb import rpc_pb2
from raftkv_node.remote.client import (
    ABSENT_KEY,
    CALL_SECONDS,
    Remote,
    RemoteError,
    Unreachable,
    in_pages,
    stream_error,
    stub,
)
from raftkv_node.remote.streams import SNAPSHOT_STALL_SECONDS, responses
from raftkv_node.store.errors import COMPACTED
from raftkv_node.util.scans import scan_timeout_seconds
from raftkv_node.util.threads import daemon

_WATCH: Final = "/etcdserverpb.Watch/Watch"
_CONCURRENT_CALLS: Final = 64
WATCH_REQUEST: Final = rpc_pb2.WatchRequest


class Rate:
    """Limits throughput to a number of bytes per second, averaged over one second. 0 means no limit."""

    def __init__(self, bytes_per_second: int) -> None:
        self._bytes_per_second = bytes_per_second
        self._free_at = 0.0

    def spend(self, size: int) -> None:
        """Accounts for `size` bytes, and sleeps as long as the limit requires."""
        if not self._bytes_per_second:
            return
        now = time.monotonic()
        self._free_at = max(self._free_at, now - 1.0) + size / self._bytes_per_second
        if self._free_at > now:
            time.sleep(self._free_at - now)


class Watch:
    """A watch on all keys from a start revision. A background thread writes its responses to a spool."""

    def __init__(self, remote: Remote, start_revision: int, spool: Spool, rate: Rate) -> None:
        self.ended: RemoteError | None = None
        """The error that ended the watch, or None while it runs. The spool may still hold earlier responses."""
        self._remote = remote
        self._spool = spool
        self._rate = rate
        self._requests: queue.SimpleQueue[rpc_pb2.WatchRequest | None] = queue.SimpleQueue()
        create = rpc_pb2.WatchCreateRequest(
            key=b"\0", range_end=b"\0", start_revision=start_revision, progress_notify=True, fragment=True
        )
        self._requests.put(WATCH_REQUEST(create_request=create))
        call = remote.channel().stream_stream(
            _WATCH, request_serializer=WATCH_REQUEST.SerializeToString, response_deserializer=None
        )
        try:
            metadata = (*remote.metadata(), ("hasleader", "true"))
        except grpc.RpcError as error:
            raise stream_error(error, remote.access) from error
        self._call = call(iter(self._requests.get, None), metadata=metadata)
        self._created = threading.Event()
        daemon("watch", self._read).start()

    def wait_created(self) -> None:
        """Blocks until the source has created the watch. From then on, a compaction cannot make it silently miss
        events."""
        if not self._created.wait(CALL_SECONDS) or self.ended is not None:
            raise self.ended or Unreachable(f"{self._remote.access.name}: no watch could be opened")

    def request_progress(self) -> None:
        """Requests a progress notification with the source's current revision."""
        self._requests.put(WATCH_REQUEST(progress_request=rpc_pb2.WatchProgressRequest()))

    def close(self) -> None:
        """Cancels the watch. Responses that are already in the spool remain readable."""
        self._requests.put(None)
        self._call.cancel()
        self._spool.close()

    def _read(self) -> None:
        try:
            for response in self._call:
                self._rate.spend(len(response))
                self._spool.put(response)
                self._created.set()
            self.ended = Unreachable(f"{self._remote.access.name}: the watch has ended")
        except grpc.RpcError as error:
            self.ended = stream_error(error, self._remote.access)
        except OSError as error:
            self.ended = RemoteError(f"the source's changes cannot be written to --buffer: {error}")
        except Exception as error:  # The replicator opens another watch, as after a lost connection.
            self.ended = Unreachable(f"{self._remote.access.name}: internal error in the watch: {error!r}")
            raise
        finally:
            self._created.set()


class Source:
    """Reads from a cluster through the etcd API: its revision, watches, snapshots, leases and auth state."""

    def __init__(self, remote: Remote, rate: Rate) -> None:
        self.remote = remote
        self.rate = rate

    def _unary(self, service: str, rpc: str, request: Any, seconds: float = CALL_SECONDS) -> Any:
        return self.remote.call(partial(stub, service), rpc, request, seconds)

    def cluster_id_and_revision(self) -> tuple[int, int]:
        """Returns the cluster ID and the current revision, using a linearizable read."""
        header = self.remote.read_header()
        return header.cluster_id, header.revision

    def is_disputed(self) -> bool:
        """Returns whether the connected member's data may be wrong (D22)."""
        return DATA_DISPUTED in self._unary("Maintenance", "Status", rpc_pb2.StatusRequest()).errors

    def watch(self, start_revision: int, spool: Spool) -> Watch:
        """Starts a watch on all keys from `start_revision`, whose responses are written to `spool`."""
        return Watch(self.remote, start_revision, spool, self.rate)

    def snapshot(self, path: Path) -> SnapshotFile:
        """Downloads a new snapshot to `path` and opens it. The file appears under that name only when it is
        complete."""
        partial = path.with_suffix(".partial")
        database_bytes = self._unary("Maintenance", "Status", rpc_pb2.StatusRequest()).dbSize
        maintenance = stub("Maintenance", self.remote.channel())
        try:
            with partial.open("wb") as file:
                call = maintenance.Snapshot(rpc_pb2.SnapshotRequest(), metadata=self.remote.metadata())
                for piece in responses(call, scan_timeout_seconds(SNAPSHOT_STALL_SECONDS, database_bytes)):
                    self.rate.spend(len(piece.blob))
                    file.write(piece.blob)
        except grpc.RpcError as error:
            self.remote.use_next_endpoint()
            raise stream_error(error, self.remote.access) from error
        partial.replace(path)
        return SnapshotFile(path, has_digest=True)

    def compact_revision(self, known: int) -> int:
        """Returns the cluster's compact revision if it is greater than `known`, and 0 otherwise."""
        try:
            self._unary("KV", "Range", rpc_pb2.RangeRequest(key=ABSENT_KEY, revision=max(1, known)))
        except RemoteError as error:
            if COMPACTED.message not in str(error):
                raise
            return self._compact_revision_from_watch()
        return 0

    def _compact_revision_from_watch(self) -> int:
        """Returns the compact revision, which the API reports only to a watch that starts before that revision."""
        with closing(self.replay(CALL_SECONDS, key=ABSENT_KEY, start_revision=1)) as watch:
            return next((int(response.compact_revision) for response in watch if response.canceled), 0)

    def replay(self, stall_seconds: float, **create: Any) -> Generator[rpc_pb2.WatchResponse, None, None]:
        """Yields the responses of a watch on past revisions. `create` holds the fields of the WatchCreateRequest."""
        requests: queue.SimpleQueue[rpc_pb2.WatchRequest | None] = queue.SimpleQueue()
        requests.put(WATCH_REQUEST(create_request=rpc_pb2.WatchCreateRequest(**create)))
        watch = stub("Watch", self.remote.channel()).Watch
        try:
            yield from responses(watch(iter(requests.get, None), metadata=self.remote.metadata()), stall_seconds)
        except grpc.RpcError as error:
            raise stream_error(error, self.remote.access) from error
        finally:
            requests.put(None)

    def leases(self) -> list[int]:
        """Returns the IDs of all leases."""
        response = self._unary("Lease", "LeaseLeases", rpc_pb2.LeaseLeasesRequest(), 60.0)
        return [lease.ID for lease in response.leases]

    def attached_keys(self, lease: int) -> list[bytes]:
        """Returns the keys of a lease."""
        return list(self._unary("Lease", "LeaseTimeToLive", rpc_pb2.LeaseTimeToLiveRequest(ID=lease, keys=True)).keys)

    def granted_seconds(self, leases: Iterable[int]) -> Iterator[tuple[int, int]]:
        """Yields (lease ID, granted TTL in seconds) for each lease. Expired and revoked leases are omitted."""
        call = stub("Lease", self.remote.channel()).LeaseTimeToLive
        try:
            for page in in_pages(list(leases), _CONCURRENT_CALLS):
                options = {"timeout": CALL_SECONDS, "metadata": self.remote.metadata()}
                calls = [(lease, call.future(rpc_pb2.LeaseTimeToLiveRequest(ID=lease), **options)) for lease in page]
                yield from (
                    (lease, seconds) for lease, response in calls if (seconds := response.result().grantedTTL) > 0
                )
        except grpc.RpcError as error:
            raise stream_error(error, self.remote.access) from error

    def members(self) -> list[rpc_pb2.Member]:
        """Returns all members, including learners."""
        return list(self._unary("Cluster", "MemberList", rpc_pb2.MemberListRequest()).members)

    def auth_status(self) -> AuthStatus:
        """Returns a value that changes with every change to users, roles or the use of authentication.

        Raises `RemoteError` if the cluster does not report it, like etcd 3.4.
        """
        try:
            return auth_status(self.remote)
        except RemoteError as error:
            if "unknown method" not in str(error):
                raise
            name = self.remote.access.name
            raise RemoteError(
                f"{name} is older than etcd 3.5: upgrade it first, or restore a snapshot of it"
            ) from error
