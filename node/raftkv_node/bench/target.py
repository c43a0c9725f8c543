"""The cluster that a workload runs on: the settings of the native clients, and the calls that prepare the keys."""

from __future__ import annotations

import socket
from collections.abc import Iterator
from contextlib import closing, contextmanager
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import Any

import grpc

from raftkv_node._engine import TlsConfig
from raftkv_node.pb import rpc_pb2
from raftkv_node.remote.client import Access, Remote, RemoteError, describe, log_in, stub, system_ca_file
from raftkv_node.remote.failures import is_transient
from raftkv_node.remote.flags import Endpoint
from raftkv_node.remote.pages import pages
from raftkv_node.util.addresses import host_port

_IS_COMPACTED = "etcdserver: mvcc: required revision has been compacted"


@dataclass(frozen=True)
class Target:
    """The endpoints of a cluster and the settings for connecting to them."""

    endpoints: tuple[Endpoint, ...]
    secure: bool = False
    cacert: Path | None = None
    cert: Path | None = None
    key: Path | None = None
    timeout_seconds: float = 10.0
    token: str | None = None
    """The auth token of the authenticated user, if any."""

    def logged_in(self, name: str, password: str) -> Target:
        """Returns a copy with the user's auth token, which is unset if the server has authentication disabled."""
        with self._checked(self.endpoints[0]) as channel:
            return replace(self, token=log_in(channel, name, password, self.timeout_seconds) or None)

    def tls(self) -> TlsConfig | None:
        """Returns the TLS configuration for the native clients, or None if TLS is not used."""
        if not self.secure:
            return None
        try:
            return TlsConfig(
                cert_file=str(self.cert) if self.cert else None,
                key_file=str(self.key) if self.key else None,
                ca_file=str(self.cacert or system_ca_file()),
            )
        except ValueError as error:
            raise RemoteError(str(error)) from error

    @contextmanager
    def channel(self, endpoint: Endpoint | None = None) -> Iterator[grpc.Channel]:
        """Opens a channel for calls outside the measured workload. Defaults to the first endpoint."""
        address = str(endpoint or self.endpoints[0])
        url, cacert = (f"https://{address}", self.cacert or system_ca_file()) if self.secure else (address, None)
        with closing(Remote(Access(address, (url,), cacert, self.cert, self.key))) as remote:
            yield remote.channel()

    @contextmanager
    def _checked(self, endpoint: Endpoint) -> Iterator[grpc.Channel]:
        """Opens a channel, and converts a failed call into `RemoteError`. A retry would distort the measurement."""
        try:
            with self.channel(endpoint) as channel:
                yield channel
        except grpc.RpcError as error:
            raise RemoteError(f"{endpoint}: {describe(error)}") from error

    def _call(self, method: str, request: Any, service: str = "KV", endpoint: Endpoint | None = None) -> Any:
        metadata = (("token", self.token),) if self.token else ()
        with self._checked(endpoint or self.endpoints[0]) as channel:
            return getattr(stub(service, channel), method)(request, timeout=self.timeout_seconds, metadata=metadata)

    def without_unresponsive(self) -> tuple[Target, list[str]]:
        """Returns a copy with the endpoints that respond, and the others' errors. Raises `RemoteError` if none does."""
        if len(self.endpoints) == 1:
            return self, []
        errors = {}
        for endpoint in self.endpoints:
            try:
                with self.channel(endpoint) as channel:
                    stub("Maintenance", channel).Status(rpc_pb2.StatusRequest(), timeout=self.timeout_seconds)
            except grpc.RpcError as error:
                if is_transient(error):
                    errors[endpoint] = f"{endpoint}: {describe(error)}"
        if not (responsive := tuple(endpoint for endpoint in self.endpoints if endpoint not in errors)):
            raise RemoteError("; ".join(errors.values()))
        return replace(self, endpoints=responsive), list(errors.values())

    def addresses(self) -> list[tuple[str, str, str]]:
        """Checks that each endpoint accepts connections and returns the addresses for the native clients.

        Each address consists of IP:PORT, the HTTP/2 ``:authority``, and the host name that the certificate must match.
        """
        return [
            (_reachable(endpoint, self.timeout_seconds), str(endpoint), endpoint.host) for endpoint in self.endpoints
        ]

    def leader_only(self) -> Target:
        """Returns a copy of this target whose only endpoint is the leader's.

        Raises:
            RemoteError: if none of the endpoints belongs to the leader.
        """
        leaders = []
        for endpoint in self.endpoints:
            status = self._call("Status", rpc_pb2.StatusRequest(), "Maintenance", endpoint)
            if status.leader == status.header.member_id:
                leaders.append(endpoint)
        if not leaders:
            raise RemoteError(
                "--target-leader: none of the endpoints belongs to the leader; list all members in --endpoints"
            )
        return replace(self, endpoints=(leaders[-1],))

    def revision(self, key: bytes = b"\0") -> int:
        """Returns the store's current revision. `key` must be a key that the user is allowed to read."""
        return int(self._call("Range", rpc_pb2.RangeRequest(key=key, count_only=True)).header.revision)

    def compact(self, revision: int) -> None:
        """Compacts the history before `revision`. It is not an error if that revision is already compacted."""
        try:
            self._call("Compact", rpc_pb2.CompactionRequest(revision=revision))
        except RemoteError as error:
            if _IS_COMPACTED not in str(error):
                raise

    def delete(self, key: bytes, range_end: bytes) -> None:
        """Deletes all keys in a range."""
        self._call("DeleteRange", rpc_pb2.DeleteRangeRequest(key=key, range_end=range_end))

    def revisions(self, key: bytes, range_end: bytes) -> Iterator[tuple[bytes, int]]:
        """Yields each key in a range with its `mod_revision`, reading the range in pages."""
        request = rpc_pb2.RangeRequest(key=key, range_end=range_end, keys_only=True)
        for page in pages(request, partial(self._call, "Range")):
            yield from ((kv.key, kv.mod_revision) for kv in page.kvs)

    def count(self, key: bytes, range_end: bytes) -> int:
        """Returns the number of keys in a range."""
        return int(self._call("Range", rpc_pb2.RangeRequest(key=key, range_end=range_end, count_only=True)).count)


def _reachable(endpoint: Endpoint, seconds: float) -> str:
    try:
        with socket.create_connection((endpoint.host, endpoint.port), timeout=seconds) as connected:
            host, port = connected.getpeername()[:2]
    except OSError as error:
        raise RemoteError(f"cannot connect to {endpoint}: {error.strerror or error}") from error
    return host_port(host, port)
