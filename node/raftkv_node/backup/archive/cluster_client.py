"""Client for the cluster that is archived. Each call is sent to the endpoints in turn until a member answers."""

from __future__ import annotations

from collections.abc import Callable
from io import RawIOBase
from typing import Any, Final, TypeVar

import grpc

from raftkv_node.pb import admin_pb2, admin_pb2_grpc, rpc_pb2
from raftkv_node.remote.client import CALL_SECONDS, Access, Metadata, Remote, describe, stub
from raftkv_node.util.scans import scan_timeout_seconds

HASH_SECONDS: Final = 3600.0
"""A member reads its whole store to answer HashKV."""
_PIECE_ATTEMPTS: Final = 5
_BEYOND_ANY_INDEX: Final = 1 << 62

_Result = TypeVar("_Result")


class ClusterError(Exception):
    """No member gave a usable answer."""


class ClusterClient:
    """A client for the members of the archived cluster, with failover between endpoints.

    It is not thread-safe. A `Snapshot` has its own connection and can be read by another thread.
    """

    def __init__(self, access: Access) -> None:
        self._remote = Remote(access)

    def _call(self, rpc: Callable[[grpc.Channel, Metadata], _Result]) -> _Result:
        """Runs `rpc` on each endpoint in turn until it succeeds. Raises `ClusterError` if all endpoints fail.

        Every failure closes the connection, so that the next attempt reads the certificate files again.
        """
        failures = []
        for _ in self._remote.access.endpoints:
            try:
                return self._remote.call_once(rpc)
            except grpc.RpcError as error:
                failures.append(f"{self._remote.endpoint}: {describe(error)}")
            except OSError as error:
                raise ClusterError(f"the credentials cannot be read: {error}") from error
            self._remote.use_next_endpoint()
        raise ClusterError("; ".join(failures))

    def read_log(self, index: int, term: int) -> admin_pb2.ReadLogResponse:
        """Returns the entries after the given entry, as of a linearizable read."""
        request = admin_pb2.ReadLogRequest(after_index=index, after_term=term)
        response: admin_pb2.ReadLogResponse = self._call(
            lambda channel, metadata: _admin(channel).ReadLog(request, timeout=CALL_SECONDS, metadata=metadata)
        )
        return response

    def describe(self) -> admin_pb2.ReadLogResponse:
        """Returns the cluster's id, time, applied index and revision, without any entries."""
        return self.read_log(_BEYOND_ANY_INDEX, 1)

    def hash(self, revision: int) -> rpc_pb2.HashKVResponse:
        """Returns HashKV at a revision."""
        self.describe()  # A linearizable read makes the member catch up first.
        request = rpc_pb2.HashKVRequest(revision=revision)
        timeout = scan_timeout_seconds(HASH_SECONDS, self._database_bytes())
        response: rpc_pb2.HashKVResponse = self._call(
            lambda channel, metadata: stub("Maintenance", channel).HashKV(request, timeout=timeout, metadata=metadata)
        )
        return response

    def _database_bytes(self) -> int:
        status: rpc_pb2.StatusResponse = self._call(
            lambda channel, metadata: stub("Maintenance", channel).Status(
                rpc_pb2.StatusRequest(), timeout=CALL_SECONDS, metadata=metadata
            )
        )
        return status.dbSize

    def snapshot(self) -> Snapshot:
        """Starts a snapshot on a member that answers."""
        database_bytes = self._database_bytes()
        return Snapshot(self._remote.detach(), database_bytes)

    def close(self) -> None:
        """Closes the connection. The next call opens a new one."""
        self._remote.close()


def _admin(channel: grpc.Channel) -> Any:
    return admin_pb2_grpc.AdminStub(channel)  # type: ignore[no-untyped-call]


class Snapshot(RawIOBase):
    """A snapshot that is streamed from a member, as a file that can be read once. It owns its connection."""

    def __init__(self, remote: Remote, expected_bytes: int) -> None:
        self._remote = remote
        self.expected_bytes = expected_bytes
        try:
            self.head = self._read_piece(0, 0)
        except BaseException:
            remote.close()
            raise
        self._piece, self._offset = self.head, len(self.head.data)
        self._unread = self.head.data

    def _read_piece(self, number: int, offset: int) -> admin_pb2.ReadSnapshotResponse:
        request = admin_pb2.ReadSnapshotRequest(number=number, offset=offset)
        for left in reversed(range(_PIECE_ATTEMPTS)):
            try:
                response: admin_pb2.ReadSnapshotResponse = self._remote.call_once(
                    lambda channel, metadata: _admin(channel).ReadSnapshot(
                        request, timeout=CALL_SECONDS, metadata=metadata
                    )
                )
                return response
            except grpc.RpcError as error:
                if not left or error.code() == grpc.StatusCode.FAILED_PRECONDITION:
                    raise ClusterError(f"the snapshot download was interrupted: {describe(error)}") from error
            except OSError as error:
                raise ClusterError(f"the credentials cannot be read: {error}") from error
        raise AssertionError

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: Any) -> int:
        """Reads the next bytes. Raises `ClusterError` if the member stops sending."""
        if not self._unread and not self._piece.last:
            self._piece = self._read_piece(self._piece.number, self._offset)
            self._offset += len(self._piece.data)
            self._unread = self._piece.data
        number = min(len(buffer), len(self._unread))
        buffer[:number], self._unread = self._unread[:number], self._unread[number:]
        return number

    def close(self) -> None:
        if not self.closed:
            self._remote.close()
        super().close()
